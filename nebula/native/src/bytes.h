/* Big-endian integers, growing buffers and vectors, and the primitive types of Kafka's protocol. */
#pragma once
#include "python_api.h"

#include <stdlib.h>

#define MIN_OF(a, b) ((a) < (b) ? (a) : (b))
#define MAX_OF(a, b) ((a) > (b) ? (a) : (b))

#if __BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__
#define SWAP_BIG_ENDIAN(bits, value) __builtin_bswap##bits(value)
#define SWAP_LITTLE_ENDIAN(bits, value) (value)
#else
#define SWAP_BIG_ENDIAN(bits, value) (value)
#define SWAP_LITTLE_ENDIAN(bits, value) __builtin_bswap##bits(value)
#endif

/* Defines load_i16 and store_i16, and so on. Each compiles to one or two instructions. */
#define DEFINE_LOAD_AND_STORE(bits)                                            \
    static inline int##bits##_t load_i##bits(const uint8_t *from) {            \
        uint##bits##_t value;                                                  \
        memcpy(&value, from, sizeof value);                                    \
        return (int##bits##_t)SWAP_BIG_ENDIAN(bits, value);                    \
    }                                                                          \
    static inline void store_i##bits(uint8_t *to, int64_t value) {             \
        uint##bits##_t swapped = SWAP_BIG_ENDIAN(bits, (uint##bits##_t)value); \
        memcpy(to, &swapped, sizeof swapped);                                  \
    }

DEFINE_LOAD_AND_STORE(16)
DEFINE_LOAD_AND_STORE(32)
DEFINE_LOAD_AND_STORE(64)

static inline uint32_t load_u32(const uint8_t *from) {
    return (uint32_t)load_i32(from);
}

static inline struct iovec part_of(const void *data, size_t size) {
    return (struct iovec){(void *)data, size};
}

static inline size_t total_size(const struct iovec *parts, size_t count) {
    size_t size = 0;
    for (size_t i = 0; i < count; i++) {
        size += parts[i].iov_len;
    }
    return size;
}

/* Memory. These functions abort the process when there is none: the fast path could not report what it has accepted,
   and a process that has ended acknowledges nothing. */

void *reallocate(void *memory, size_t size);
void *allocate_zeroed(size_t size);

/* A growing array. All zeros is an empty one. */
#define VECTOR(Type)     \
    struct {             \
        Type *items;     \
        size_t count;    \
        size_t capacity; \
    }

#define VECTOR_PUSH(vector, ...)                                                                     \
    do {                                                                                             \
        if ((vector).count == (vector).capacity) {                                                   \
            (vector).capacity = 2 * (vector).capacity + 2;                                           \
            (vector).items = reallocate((vector).items, (vector).capacity * sizeof *(vector).items); \
        }                                                                                            \
        (vector).items[(vector).count++] = (__VA_ARGS__);                                            \
    } while (0)

/* Removes a pointer from a vector whose order does not matter, if it is there. */
#define VECTOR_REMOVE(vector, pointer)                                     \
    do {                                                                   \
        for (size_t index_ = 0; index_ < (vector).count; index_++) {       \
            if ((vector).items[index_] == (pointer)) {                     \
                (vector).items[index_] = (vector).items[--(vector).count]; \
                break;                                                     \
            }                                                              \
        }                                                                  \
    } while (0)

typedef VECTOR(struct iovec) Parts;

/* Growing bytes. All zeros is an empty buffer. */
typedef struct {
    uint8_t *data;
    size_t size;
    size_t capacity;
} Buffer;

/* Adds `size` uninitialized bytes and returns the first. Earlier pointers into the buffer become invalid. */
static inline uint8_t *buffer_extend(Buffer *buffer, size_t size) {
    if (!buffer->data || buffer->size + size > buffer->capacity) {
        buffer->capacity = 2 * (buffer->size + size) + 1;
        buffer->data = reallocate(buffer->data, buffer->capacity);
    }
    buffer->size += size;
    return buffer->data + buffer->size - size;
}

void buffer_drop_front(Buffer *buffer, size_t size);

/* Writing. `flexible` selects the compact encodings of KIP-482. */

static inline void write_bytes(Buffer *out, const void *data, size_t size) {
    memcpy(buffer_extend(out, size), data, size);
}

static inline void write_i8(Buffer *out, int value) {
    *buffer_extend(out, 1) = (uint8_t)value;
}

static inline void write_i16(Buffer *out, int64_t value) {
    store_i16(buffer_extend(out, 2), value);
}

static inline void write_i32(Buffer *out, int64_t value) {
    store_i32(buffer_extend(out, 4), value);
}

static inline void write_i64(Buffer *out, int64_t value) {
    store_i64(buffer_extend(out, 8), value);
}

static inline void write_no_tags(Buffer *out, bool flexible) {
    if (flexible) {
        write_i8(out, 0);
    }
}

/* The length of an array or of bytes; -1 is null. */
size_t encoded_length_size(int64_t length, bool flexible);
void store_length(uint8_t *to, int64_t length, bool flexible);
void write_length(Buffer *out, int64_t length, bool flexible);

/* The length of a string; -1 is null. */
void write_string_length(Buffer *out, int64_t length, bool flexible);

/* Reading. A read beyond the end returns zero and sets `failed`, so a parser needs to check only before it acts. */

typedef struct {
    const uint8_t *at;
    const uint8_t *end;
    bool failed;
} Reader;

static inline Reader reader_of(const uint8_t *data, size_t size) {
    return (Reader){data, data + size, false};
}

/* Returns where the skipped bytes begin. They may be read only if `failed` is not set. */
static inline const uint8_t *read_bytes(Reader *reader, int64_t size) {
    const uint8_t *start = reader->at;
    if (size < 0 || size > reader->end - reader->at) {
        reader->failed = true;
    } else {
        reader->at += size;
    }
    return start;
}

static inline int read_u8(Reader *reader) {
    const uint8_t *field = read_bytes(reader, 1);
    return reader->failed ? 0 : *field;
}

static inline int16_t read_i16(Reader *reader) {
    const uint8_t *field = read_bytes(reader, 2);
    return reader->failed ? 0 : load_i16(field);
}

static inline int32_t read_i32(Reader *reader) {
    const uint8_t *field = read_bytes(reader, 4);
    return reader->failed ? 0 : load_i32(field);
}

static inline int64_t read_i64(Reader *reader) {
    const uint8_t *field = read_bytes(reader, 8);
    return reader->failed ? 0 : load_i64(field);
}

/* Tagged fields are left to Python: a message with one counts as failed. */
static inline void read_no_tags(Reader *reader, bool flexible) {
    if (flexible && read_u8(reader)) {
        reader->failed = true;
    }
}

static inline bool is_read_completely(const Reader *reader) {
    return !reader->failed && reader->at == reader->end;
}

/* Varints of at most five bytes. A longer one counts as failed. */
int64_t read_unsigned_varint(Reader *reader);
int64_t read_varint(Reader *reader);

/* The length of an array or of bytes, and that of a string. Null is negative. */
int64_t read_length(Reader *reader, bool flexible);
int64_t read_string_length(Reader *reader, bool flexible);
