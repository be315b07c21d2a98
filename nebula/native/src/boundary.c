#include "boundary.h"

static bool as_real(PyObject *object, double *value) {
    *value = PyFloat_AsDouble(object);
    return !PyErr_Occurred();
}

static bool as_object(PyObject *object, PyObject **value) {
    *value = object;
    return true;
}

static PyObject *same_object(PyObject *object) {
    return object;
}

static bool has_length(PyObject *tuple, Py_ssize_t expected, const char *type) {
    Py_ssize_t length = PyTuple_Size(tuple);
    if (length >= 0 && length != expected) {
        PyErr_Format(PyExc_TypeError, "%s has %zd fields, not %zd", type, expected, length);
    }
    return length == expected;
}

/* Takes over the items, also when it fails. */
static PyObject *tuple_of(PyObject **items, size_t count) {
    PyObject *tuple = PyErr_Occurred() ? NULL : PyTuple_New((Py_ssize_t)count);
    for (size_t i = 0; i < count; i++) {
        if (tuple) {
            assert(items[i]);
            PyTuple_SetItem(tuple, (Py_ssize_t)i, items[i]);
        } else {
            Py_DecRef(items[i]);
        }
    }
    return tuple;
}

/* clang-format off */
#define FROM_PYTHON(member) _Generic((member), int64_t: as_integer, double: as_real, PyObject *: as_object)
#define TO_PYTHON(member) _Generic((member), int64_t: PyLong_FromLongLong, double: PyFloat_FromDouble, PyObject *: same_object)
#define COUNT_MEMBER(type, name) + 1
#define UNPACK_MEMBER(type, name) && FROM_PYTHON(out->name)(PyTuple_GetItem(tuple, index++), &out->name)
#define PACK_MEMBER(type, name) TO_PYTHON(value.name)(value.name),
#define NAME_MEMBER(type, name) " " #name
#define NAME_TYPE(Type) #Type Type##_FIELDS(NAME_MEMBER) "\n"

#define DEFINE_TYPE(Type)                                                                             \
    bool unpack_##Type(PyObject *tuple, Type *out) {                                                  \
        Py_ssize_t index = 0;                                                                         \
        return has_length(tuple, 0 Type##_FIELDS(COUNT_MEMBER), #Type) Type##_FIELDS(UNPACK_MEMBER);  \
    }                                                                                                 \
    PyObject *pack_##Type(Type value) {                                                               \
        PyObject *items[] = {Type##_FIELDS(PACK_MEMBER)};                                             \
        return tuple_of(items, LENGTH(items));                                                        \
    }
/* clang-format on */

BOUNDARY_TYPES(DEFINE_TYPE)

/* Returns a line for each type: its name and the names of its fields. */
PYTHON_FUNCTION(boundary_fields) {
    return check_argument_count("boundary_fields", nargs, 0) ? Py_BuildValue("s", BOUNDARY_TYPES(NAME_TYPE)) : NULL;
}
