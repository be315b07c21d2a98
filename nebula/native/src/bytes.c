#include "bytes.h"

#include <stdio.h>

enum {
    VARINT_BITS = 7,
    VARINT_MASK = 0x7f,
    VARINT_MORE = 0x80,
    MAX_VARINT_SIZE = 5,
};

void *reallocate(void *memory, size_t size) {
    memory = realloc(memory, size);
    if (!memory) {
        fputs("nebula: the C extension is out of memory\n", stderr);
        abort();
    }
    return memory;
}

void *allocate_zeroed(size_t size) {
    return memset(reallocate(NULL, size), 0, size);
}

void buffer_drop_front(Buffer *buffer, size_t size) {
    assert(size <= buffer->size);
    buffer->size -= size;
    if (buffer->size) {
        memmove(buffer->data, buffer->data + size, buffer->size);
    }
}

size_t encoded_length_size(int64_t length, bool flexible) {
    if (!flexible) {
        return 4;
    }
    size_t size = 1;
    for (int64_t value = length + 1; value > VARINT_MASK; value >>= VARINT_BITS) {
        size++;
    }
    return size;
}

void store_length(uint8_t *to, int64_t length, bool flexible) {
    if (!flexible) {
        store_i32(to, length);
        return;
    }
    int64_t value = length + 1;
    for (; value > VARINT_MASK; value >>= VARINT_BITS) {
        *to++ = (uint8_t)(value | VARINT_MORE);
    }
    *to = (uint8_t)value;
}

void write_length(Buffer *out, int64_t length, bool flexible) {
    store_length(buffer_extend(out, encoded_length_size(length, flexible)), length, flexible);
}

void write_string_length(Buffer *out, int64_t length, bool flexible) {
    if (flexible) {
        write_length(out, length, true);
    } else {
        write_i16(out, length);
    }
}

int64_t read_unsigned_varint(Reader *reader) {
    int64_t value = 0;
    for (int i = 0; i < MAX_VARINT_SIZE; i++) {
        int64_t byte = read_u8(reader);
        value |= (byte & VARINT_MASK) << (i * VARINT_BITS);
        if (!(byte & VARINT_MORE)) {
            return value;
        }
    }
    reader->failed = true;
    return 0;
}

int64_t read_varint(Reader *reader) {
    int64_t zigzag = read_unsigned_varint(reader);
    return zigzag & 1 ? -(zigzag >> 1) - 1 : zigzag >> 1;
}

int64_t read_length(Reader *reader, bool flexible) {
    return flexible ? read_unsigned_varint(reader) - 1 : read_i32(reader);
}

int64_t read_string_length(Reader *reader, bool flexible) {
    return flexible ? read_unsigned_varint(reader) - 1 : read_i16(reader);
}
