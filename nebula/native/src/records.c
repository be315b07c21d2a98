/* The functions of this file return false for a type that they do not handle. They may leave an exception set. */
#include "records.h"

#include <stdckdint.h>

#include "bytes.h"

enum {
    MAX_VARINT_SIZE = 10
};

static size_t store_varint(uint8_t *to, int64_t value) {
    uint64_t zigzag = ((uint64_t)value << 1) ^ (uint64_t)(value >> 63);
    size_t size = 0;
    for (; zigzag > 0x7f; zigzag >>= 7) {
        to[size++] = (uint8_t)(zigzag | 0x80);
    }
    to[size++] = (uint8_t)zigzag;
    return size;
}

/* Counts bytes, and also stores them unless `data` is NULL. */
typedef struct {
    uint8_t *data;
    size_t size;
} Output;

static void put_varint(Output *out, int64_t value) {
    uint8_t discarded[MAX_VARINT_SIZE];
    out->size += store_varint(out->data ? out->data + out->size : discarded, value);
}

static void put_with_length(Output *out, const void *data, size_t size) {
    put_varint(out, (int64_t)size);
    if (out->data) {
        memcpy(out->data + out->size, data, size);
    }
    out->size += size;
}

static bool put_nullable_bytes(Output *out, PyObject *object) {
    struct iovec contents;
    if (object == Py_None) {
        put_varint(out, -1);
    } else if (as_bytes(object, &contents)) {
        put_with_length(out, contents.iov_base, contents.iov_len);
    } else {
        return false;
    }
    return true;
}

static bool put_headers(Output *out, PyObject *headers) {
    Py_ssize_t count = PyTuple_Size(headers);
    put_varint(out, count);
    for (Py_ssize_t index = 0; index < count; index++) {
        PyObject *pair = PyTuple_GetItem(headers, index);
        Py_ssize_t size = 0;
        const char *name = PyTuple_Size(pair) == 2 ? PyUnicode_AsUTF8AndSize(PyTuple_GetItem(pair, 0), &size) : NULL;
        if (!name) {
            return false;
        }
        put_with_length(out, name, (size_t)size);
        if (!put_nullable_bytes(out, PyTuple_GetItem(pair, 1))) {
            return false;
        }
    }
    return count >= 0;
}

/* The fields of a record after its length. */
static bool put_fields(Output *out, PyObject *record, int64_t timestamp_delta, int64_t offset_delta) {
    put_varint(out, 0); /* the attributes */
    put_varint(out, timestamp_delta);
    put_varint(out, offset_delta);
    return put_nullable_bytes(out, PyTuple_GetItem(record, 0)) && put_nullable_bytes(out, PyTuple_GetItem(record, 1))
           && put_headers(out, PyTuple_GetItem(record, 2));
}

/* Only an int is read: the `__index__` of another object could give the second pass another result. */
static bool get_timestamp(PyObject *record, int64_t *timestamp) {
    PyObject *number = PyTuple_Size(record) == 4 ? PyTuple_GetItem(record, 3) : NULL;
    return number && (PyType_GetFlags(number->ob_type) & Py_TPFLAGS_LONG_SUBCLASS) && as_integer(number, timestamp);
}

static bool put_records(Output *out, PyObject *records, int64_t *newest) {
    Py_ssize_t count = PyTuple_Size(records);
    int64_t base;
    if (count <= 0 || !get_timestamp(PyTuple_GetItem(records, 0), &base)) {
        return false;
    }
    *newest = base;
    for (Py_ssize_t index = 0; index < count; index++) {
        PyObject *record = PyTuple_GetItem(records, index);
        Output fields = {NULL, 0};
        int64_t timestamp, delta;
        if (!get_timestamp(record, &timestamp) || ckd_sub(&delta, timestamp, base)
            || !put_fields(&fields, record, delta, index)) {
            return false;
        }
        *newest = MAX_OF(*newest, timestamp);
        put_varint(out, (int64_t)fields.size);
        if (out->data) {
            put_fields(out, record, delta, index);
        } else {
            out->size += fields.size;
        }
    }
    return true;
}

/* The first pass measures, and the second writes. All accepted objects are immutable, so the two agree. */
PYTHON_FUNCTION(encode_records) {
    if (!check_argument_count("encode_records", nargs, 1)) {
        return NULL;
    }
    Output measured = {NULL, 0};
    Output out = {NULL, 0};
    int64_t newest;
    if (!put_records(&measured, args[0], &newest)) {
        PyErr_Clear();
        return new_reference(Py_None);
    }
    PyObject *encoded = new_unfilled_bytes(measured.size, &out.data);
    if (!encoded) {
        return NULL;
    }
    put_records(&out, args[0], &newest);
    assert(out.size == measured.size);
    return Py_BuildValue("NL", encoded, (long long)newest);
}
