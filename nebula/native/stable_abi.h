/* What the kernel uses of Python's stable ABI (3.11 and newer), so that it compiles where Python's headers are not installed.

   It is used even where they are: so a name that is missing here is noticed by whoever needs it first. With -DWITH_PYTHON_H the compiler
   compares each declaration with Python's own; a test does that. */
#pragma once
#include <stddef.h>
#include <stdint.h>

#ifdef WITH_PYTHON_H
#define Py_LIMITED_API 0x030b0000
#include <Python.h>
#include <string.h>
#else
/* Nothing else is needed, not even the headers of a C library: compilers know these themselves, and Python has them loaded. */
#define memcmp __builtin_memcmp
#define memcpy __builtin_memcpy
#define memmove __builtin_memmove
#define memset __builtin_memset

typedef ptrdiff_t Py_ssize_t;
typedef struct { Py_ssize_t references; void *type; } PyObject;
typedef struct {
    void *buf; PyObject *obj; Py_ssize_t len, itemsize; int readonly, ndim; char *format;
    Py_ssize_t *shape, *strides, *suboffsets; void *internal;
} Py_buffer;
typedef PyObject *(*PyCFunction)(PyObject *, PyObject *);
typedef struct { const char *ml_name; PyCFunction ml_meth; int ml_flags; const char *ml_doc; } PyMethodDef;
typedef struct { int slot; void *value; } PyModuleDef_Slot;
typedef struct { PyObject head; PyObject *(*init)(void); Py_ssize_t index; PyObject *copy; } PyModuleDef_Base;
typedef struct PyModuleDef {
    PyModuleDef_Base m_base; const char *m_name, *m_doc; Py_ssize_t m_size; PyMethodDef *m_methods; PyModuleDef_Slot *m_slots;
    void *m_traverse, *m_clear, *m_free;
} PyModuleDef;
#define PyModuleDef_HEAD_INIT {{1, NULL}, NULL, 0, NULL}
enum { METH_FASTCALL = 0x80, Py_mod_exec = 2, PyBUF_SIMPLE = 0, PyBUF_WRITABLE = 1 };
#define PyMODINIT_FUNC __attribute__((visibility("default"))) PyObject *
typedef PyObject PyTypeObject;
typedef struct PyThreadState PyThreadState;
extern PyTypeObject PyByteArray_Type;
extern PyObject _Py_NoneStruct;
#define Py_None (&_Py_NoneStruct)
#endif

_Static_assert(sizeof(Py_buffer) == 7 * sizeof(void *) + 2 * sizeof(Py_ssize_t) + 2 * sizeof(int), "Py_buffer");
_Static_assert(sizeof(PyModuleDef) == 13 * sizeof(void *), "PyModuleDef");

extern PyObject *PyModuleDef_Init(PyModuleDef *);
extern int PyModule_AddIntConstant(PyObject *, const char *, long);
extern int PyObject_GetBuffer(PyObject *, Py_buffer *, int);
extern void PyBuffer_Release(Py_buffer *);
extern void Py_IncRef(PyObject *);
extern void Py_DecRef(PyObject *);
extern PyObject *PyObject_GetAttr(PyObject *, PyObject *);
extern int PyObject_SetAttr(PyObject *, PyObject *, PyObject *);
extern int PyObject_IsTrue(PyObject *);
extern int PyObject_IsInstance(PyObject *, PyObject *);
extern PyObject *PyUnicode_InternFromString(const char *);
extern PyObject *PyLong_FromLongLong(long long);
extern PyObject *PyBytes_FromStringAndSize(const char *, Py_ssize_t);
extern int PyBytes_AsStringAndSize(PyObject *, char **, Py_ssize_t *);
extern PyObject *PyByteArray_FromStringAndSize(const char *, Py_ssize_t);
extern char *PyByteArray_AsString(PyObject *);
extern Py_ssize_t PyByteArray_Size(PyObject *);
extern int PyByteArray_Resize(PyObject *, Py_ssize_t);
extern PyObject *PyTuple_New(Py_ssize_t);
extern int PyTuple_SetItem(PyObject *, Py_ssize_t, PyObject *);
extern PyObject *PyList_New(Py_ssize_t);
extern int PyList_Append(PyObject *, PyObject *);
extern Py_ssize_t PyList_Size(PyObject *);
extern PyObject *PyList_GetItem(PyObject *, Py_ssize_t);
extern PyObject *PyDict_GetItemWithError(PyObject *, PyObject *);
extern int PyDict_SetItem(PyObject *, PyObject *, PyObject *);
extern int PyDict_DelItem(PyObject *, PyObject *);
extern long long PyLong_AsLongLong(PyObject *);
extern PyObject *Py_BuildValue(const char *, ...);
extern PyObject *PyTuple_GetItem(PyObject *, Py_ssize_t);
extern int PyDict_Next(PyObject *, Py_ssize_t *, PyObject **, PyObject **);
extern PyObject *PyIter_Next(PyObject *);
extern PyObject *PyObject_CallMethod(PyObject *, const char *, const char *, ...);
extern PyObject *PyCapsule_New(void *, const char *, void (*)(PyObject *));
extern void *PyCapsule_GetPointer(PyObject *, const char *);
extern _Noreturn void Py_FatalError(const char *);
extern PyThreadState *PyEval_SaveThread(void);
extern void PyEval_RestoreThread(PyThreadState *);
extern PyObject *PyErr_Occurred(void);
extern void PyErr_Fetch(PyObject **, PyObject **, PyObject **);
extern void PyErr_Restore(PyObject *, PyObject *, PyObject *);
extern PyObject *PyErr_Format(PyObject *, const char *, ...);
extern PyObject *PyExc_TypeError, *PyExc_ValueError;
