/* Python's C API, and helpers for it. Every source file includes this header first. */
#pragma once

#ifndef _GNU_SOURCE
#define _GNU_SOURCE 1
#endif

#ifdef HAVE_PYTHON_H
/* The last version of the stable ABI in which counting a reference is not a function call. */
#define Py_LIMITED_API 0x030b0000
#include <Python.h>
#endif
#if !defined(HAVE_PYTHON_H) || defined(CHECK_STABLE_ABI)
#include "stable_abi.h"
#endif

#include <assert.h>
#include <stdint.h>
#include <string.h>
#include <sys/uio.h>

#define LENGTH(array) (sizeof(array) / sizeof((array)[0]))

/* The signature of a function that Python calls. */
#define PYTHON_FUNCTION(name) \
    PyObject *py_##name(PyObject *module [[maybe_unused]], PyObject *const *args [[maybe_unused]], Py_ssize_t nargs)

/* Returns false and raises TypeError if a function was called with another number of arguments. */
bool check_argument_count(const char *function, Py_ssize_t given, Py_ssize_t expected);

/* Converts an int. Returns false with an exception. */
bool as_integer(PyObject *object, int64_t *value);

/* The contents of a bytes object, valid as long as the object. Returns false with an exception. */
bool as_bytes(PyObject *object, struct iovec *contents);

/* Whether `object` is a bytes object with these contents. */
bool bytes_equal(PyObject *object, const uint8_t *data, size_t size);

PyObject *new_bytes(const void *data, size_t size);

/* A new bytes object whose `contents` the caller fills before Python sees it. */
PyObject *new_unfilled_bytes(size_t size, uint8_t **contents);

/* A new bytearray with the bytes of `parts`, without the first `skip`. */
PyObject *join_parts(const struct iovec *parts, size_t count, size_t skip);

PyObject *new_reference(PyObject *object);

/* Releases a reference, if there is one, and sets it to NULL. */
void clear_reference(PyObject **object);

/* Appends `item` and releases the caller's reference. Returns false with an exception, also if either is NULL. */
bool append_new(PyObject *list, PyObject *item);
