#include "python_api.h"

#include "bytes.h"

bool check_argument_count(const char *function, Py_ssize_t given, Py_ssize_t expected) {
    if (given != expected) {
        PyErr_Format(PyExc_TypeError, "%s() takes %zd arguments, not %zd", function, expected, given);
    }
    return given == expected;
}

bool as_integer(PyObject *object, int64_t *value) {
    *value = PyLong_AsLongLong(object);
    return *value != -1 || !PyErr_Occurred();
}

bool as_bytes(PyObject *object, struct iovec *contents) {
    char *data;
    Py_ssize_t size;
    if (PyBytes_AsStringAndSize(object, &data, &size)) {
        return false;
    }
    *contents = (struct iovec){data, (size_t)size};
    return true;
}

bool bytes_equal(PyObject *object, const uint8_t *data, size_t size) {
    struct iovec contents;
    return as_bytes(object, &contents) && contents.iov_len == size && !memcmp(contents.iov_base, data, size);
}

PyObject *new_bytes(const void *data, size_t size) {
    return PyBytes_FromStringAndSize(size ? data : "", (Py_ssize_t)size);
}

PyObject *new_unfilled_bytes(size_t size, uint8_t **contents) {
    PyObject *bytes = PyBytes_FromStringAndSize(NULL, (Py_ssize_t)size);
    struct iovec part = {NULL, 0};
    if (bytes) {
        as_bytes(bytes, &part);
    }
    *contents = part.iov_base;
    return bytes;
}

PyObject *join_parts(const struct iovec *parts, size_t count, size_t skip) {
    size_t size = total_size(parts, count);
    assert(skip <= size);
    PyObject *joined = PyByteArray_FromStringAndSize(NULL, (Py_ssize_t)(size - skip));
    if (!joined) {
        return NULL;
    }
    char *to = PyByteArray_AsString(joined);
    for (size_t i = 0; i < count; i++) {
        if (skip >= parts[i].iov_len) {
            skip -= parts[i].iov_len;
            continue;
        }
        memcpy(to, (const char *)parts[i].iov_base + skip, parts[i].iov_len - skip);
        to += parts[i].iov_len - skip;
        skip = 0;
    }
    return joined;
}

PyObject *new_reference(PyObject *object) {
    Py_IncRef(object);
    return object;
}

void clear_reference(PyObject **object) {
    PyObject *released = *object;
    *object = NULL;
    Py_DecRef(released);
}

bool append_new(PyObject *list, PyObject *item) {
    bool appended = list && item && !PyList_Append(list, item);
    Py_DecRef(item);
    return appended;
}
