/* Buffers, and the fields of Kafka's protocol in its versions without tagged fields. Input is trusted. */
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

typedef struct {
    uint8_t *data;
    size_t size, capacity;
} Buffer;

/* Iterates over a buffer that is used as an array. */
#define FOR_EACH(Type, item, buffer) \
    for (Type *item = (Type *)(buffer).data; (uint8_t *)item < (buffer).data + (buffer).size; item++)

static void require(int condition, const char *what) {
    if (!condition) {
        perror(what);
        exit(1);
    }
}

/* Lengthens the buffer, and returns its new part. */
static uint8_t *extend(Buffer *buffer, size_t size) {
    if (buffer->size + size > buffer->capacity) {
        buffer->capacity = 2 * (buffer->size + size);
        buffer->data = realloc(buffer->data, buffer->capacity);
        require(buffer->data != NULL, "realloc");
    }
    buffer->size += size;
    return buffer->data + buffer->size - size;
}

static void put_bytes(Buffer *buffer, const void *bytes, size_t size) {
    memcpy(extend(buffer, size), bytes, size);
}

static void consume(Buffer *buffer, size_t size) {
    buffer->size -= size;
    memmove(buffer->data, buffer->data + size, buffer->size);
}

static void store_int(uint8_t *at, int width, int64_t value) {
    for (int index = width - 1; index >= 0; index--, value >>= 8) {
        at[index] = value & 0xff;
    }
}

static int64_t load_int(const uint8_t *at, int width) {
    int64_t value = (int8_t)at[0];
    for (int index = 1; index < width; index++) {
        value = value * 256 + at[index];
    }
    return value;
}

static void put_int(Buffer *buffer, int width, int64_t value) {
    store_int(extend(buffer, width), width, value);
}

static void put_string(Buffer *buffer, const char *text) {
    put_int(buffer, 2, strlen(text));
    put_bytes(buffer, text, strlen(text));
}

static void put_sized(Buffer *buffer, const Buffer *bytes) {
    put_int(buffer, 4, bytes->size);
    put_bytes(buffer, bytes->data, bytes->size);
}

/* Returns where the response begins, for `end_response`. */
static size_t begin_response(Buffer *buffer, int32_t correlation_id) {
    put_int(buffer, 4, 0);
    put_int(buffer, 4, correlation_id);
    return buffer->size - 8;
}

static void end_response(Buffer *buffer, size_t start) {
    store_int(buffer->data + start, 4, buffer->size - start - 4);
}

typedef struct {
    uint8_t *at;
} Reader;

typedef struct {
    char text[128];
} String;

static int64_t get_int(Reader *reader, int width) {
    reader->at += width;
    return load_int(reader->at - width, width);
}

static String get_string(Reader *reader) {
    String string = {""};
    int size = get_int(reader, 2);
    if (size > 0) {
        snprintf(string.text, sizeof string.text, "%.*s", size, reader->at);
        reader->at += size;
    }
    return string;
}

static void get_sized(Reader *reader, Buffer *bytes) {
    size_t size = get_int(reader, 4);
    bytes->size = 0;
    put_bytes(bytes, reader->at, size);
    reader->at += size;
}
