#include "tuples.h"

/* Whether `item` can never refer to a tracked object. An untracked dict can, later. NULL is an item not yet set. */
static bool is_acyclic(PyObject *item) {
    if (item == NULL) {
        return false;
    }
    unsigned long flags = PyType_GetFlags(item->ob_type);
    return !(flags & Py_TPFLAGS_HAVE_GC) || ((flags & Py_TPFLAGS_TUPLE_SUBCLASS) && !PyObject_GC_IsTracked(item));
}

static bool is_tuple_of_acyclic_items(PyObject *object) {
    if (!(PyType_GetFlags(object->ob_type) & Py_TPFLAGS_TUPLE_SUBCLASS)) {
        return false;
    }
    for (Py_ssize_t index = PyTuple_Size(object) - 1; index >= 0; index--) {
        if (!is_acyclic(PyTuple_GetItem(object, index))) {
            return false;
        }
    }
    return true;
}

/* Untracks a tuple, unless its class gives it a `__dict__`. Returns false with an exception. */
static bool untrack_without_dict(PyObject *tuple, PyObject *offset_name) {
    PyObject *attribute = PyObject_GetAttr((PyObject *)tuple->ob_type, offset_name);
    int64_t dict_offset = 0;
    bool ok = attribute != NULL && as_integer(attribute, &dict_offset);
    clear_reference(&attribute);
    if (ok && dict_offset == 0) {
        PyObject_GC_UnTrack(tuple);
    }
    return ok;
}

PYTHON_FUNCTION(untrack_tuples) {
    if (!check_argument_count("untrack_tuples", nargs, 3)) {
        return NULL;
    }
    PyObject *offset_name = PyUnicode_InternFromString("__dictoffset__");
    PyObject *objects = offset_name != NULL ? PyObject_CallFunction(args[0], NULL) : NULL;
    Py_ssize_t count = objects != NULL ? PyList_Size(objects) : -1;
    bool ok = count >= 0;
    /* The oldest objects come first, so a nested tuple is usually untracked before the one that holds it. */
    for (Py_ssize_t index = 0; ok && index < count; index++) {
        PyObject *object = PyList_GetItem(objects, index);
        ok = !is_tuple_of_acyclic_items(object) || untrack_without_dict(object, offset_name);
    }
    clear_reference(&objects);
    clear_reference(&offset_name);
    return ok ? new_reference(Py_None) : NULL;
}
