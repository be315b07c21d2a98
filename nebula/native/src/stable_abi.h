/* The part of Python's stable ABI (3.11 and later) that the extension uses, for machines without Python's headers.

   Every name has the prefix of Python's own declaration. With -DCHECK_STABLE_ABI this file is included after Python.h,
   and the compiler compares each prototype, constant and field offset with Python's; a test does that. */
#pragma once
#include <stddef.h>
#include <sys/types.h>

#ifndef CHECK_STABLE_ABI
typedef ssize_t Py_ssize_t;
typedef struct PyTypeObject PyTypeObject;

typedef struct {
    Py_ssize_t ob_refcnt;
    PyTypeObject *ob_type;
} PyObject;

typedef struct {
    void *buf;
    PyObject *obj;
    Py_ssize_t len;
    Py_ssize_t itemsize;
    int readonly;
    int ndim;
    char *format;
    Py_ssize_t *shape;
    Py_ssize_t *strides;
    Py_ssize_t *suboffsets;
    void *internal;
} Py_buffer;

typedef PyObject *(*PyCFunction)(PyObject *, PyObject *);

typedef struct {
    const char *ml_name;
    PyCFunction ml_meth;
    int ml_flags;
    const char *ml_doc;
} PyMethodDef;

typedef struct {
    int slot;
    void *value;
} PyModuleDef_Slot;

typedef struct {
    PyObject ob_base;
    PyObject *(*m_init)(void);
    Py_ssize_t m_index;
    PyObject *m_copy;
} PyModuleDef_Base;

typedef struct PyModuleDef {
    PyModuleDef_Base m_base;
    const char *m_name;
    const char *m_doc;
    Py_ssize_t m_size;
    PyMethodDef *m_methods;
    PyModuleDef_Slot *m_slots;
    void *m_traverse;
    void *m_clear;
    void *m_free;
} PyModuleDef;

typedef struct PyThreadState PyThreadState;

#define METH_FASTCALL 0x80
#define Py_mod_exec 2
#define PyBUF_SIMPLE 0
#define Py_TPFLAGS_HAVE_GC (1UL << 14)
#define Py_TPFLAGS_LONG_SUBCLASS (1UL << 24)
#define Py_TPFLAGS_TUPLE_SUBCLASS (1UL << 26)
#define PyModuleDef_HEAD_INIT {{1, NULL}, NULL, 0, NULL}
#define PyMODINIT_FUNC __attribute__((visibility("default"))) PyObject *
#define Py_None (&_Py_NoneStruct)
#endif

#define WORDS(count) ((count) * sizeof(void *))
static_assert(METH_FASTCALL == 0x80 && Py_mod_exec == 2 && PyBUF_SIMPLE == 0, "constants");
static_assert(Py_TPFLAGS_HAVE_GC == 1UL << 14 && Py_TPFLAGS_TUPLE_SUBCLASS == 1UL << 26, "type flags");
static_assert(Py_TPFLAGS_LONG_SUBCLASS == 1UL << 24, "type flags");
static_assert(offsetof(PyObject, ob_type) == WORDS(1) && sizeof(PyObject) == WORDS(2), "PyObject");
static_assert(offsetof(Py_buffer, buf) == 0 && offsetof(Py_buffer, len) == WORDS(2), "Py_buffer");
static_assert(sizeof(Py_buffer) == WORDS(9) + 2 * sizeof(int), "Py_buffer");
static_assert(offsetof(PyMethodDef, ml_meth) == WORDS(1) && offsetof(PyMethodDef, ml_flags) == WORDS(2), "PyMethodDef");
static_assert(sizeof(PyMethodDef) == WORDS(4), "PyMethodDef");
static_assert(offsetof(PyModuleDef_Slot, value) == WORDS(1) && sizeof(PyModuleDef_Slot) == WORDS(2), "slots");
static_assert(offsetof(PyModuleDef, m_name) == WORDS(5) && offsetof(PyModuleDef, m_methods) == WORDS(8), "PyModuleDef");
static_assert(offsetof(PyModuleDef, m_slots) == WORDS(9) && sizeof(PyModuleDef) == WORDS(13), "PyModuleDef");
#undef WORDS

extern PyObject _Py_NoneStruct;
extern PyObject *PyExc_OSError;
extern PyObject *PyExc_RuntimeError;
extern PyObject *PyExc_TypeError;
extern PyObject *PyExc_ValueError;

extern void Py_IncRef(PyObject *);
extern void Py_DecRef(PyObject *);
extern PyObject *Py_BuildValue(const char *, ...);
extern PyObject *PyModuleDef_Init(PyModuleDef *);
extern int PyModule_AddIntConstant(PyObject *, const char *, long);
extern int PyObject_GetBuffer(PyObject *, Py_buffer *, int);
extern void PyBuffer_Release(Py_buffer *);
extern int PyObject_IsTrue(PyObject *);
extern PyObject *PyObject_GetAttr(PyObject *, PyObject *);
extern int PyObject_GC_IsTracked(PyObject *);
extern void PyObject_GC_UnTrack(void *);
extern unsigned long PyType_GetFlags(PyTypeObject *);
extern PyObject *PyUnicode_InternFromString(const char *);
extern const char *PyUnicode_AsUTF8AndSize(PyObject *, Py_ssize_t *);
extern PyObject *PyObject_CallFunction(PyObject *, const char *, ...);
extern PyObject *PyObject_CallMethod(PyObject *, const char *, const char *, ...);
extern PyObject *PyIter_Next(PyObject *);
extern PyObject *PyLong_FromLongLong(long long);
extern long long PyLong_AsLongLong(PyObject *);
extern PyObject *PyFloat_FromDouble(double);
extern double PyFloat_AsDouble(PyObject *);
extern PyObject *PyBytes_FromStringAndSize(const char *, Py_ssize_t);
extern int PyBytes_AsStringAndSize(PyObject *, char **, Py_ssize_t *);
extern PyObject *PyByteArray_FromStringAndSize(const char *, Py_ssize_t);
extern char *PyByteArray_AsString(PyObject *);
extern PyObject *PyTuple_New(Py_ssize_t);
extern Py_ssize_t PyTuple_Size(PyObject *);
extern PyObject *PyTuple_GetItem(PyObject *, Py_ssize_t);
extern int PyTuple_SetItem(PyObject *, Py_ssize_t, PyObject *);
extern PyObject *PyList_New(Py_ssize_t);
extern int PyList_Append(PyObject *, PyObject *);
extern Py_ssize_t PyList_Size(PyObject *);
extern PyObject *PyList_GetItem(PyObject *, Py_ssize_t);
extern PyObject *PyDict_GetItemWithError(PyObject *, PyObject *);
extern int PyDict_SetItem(PyObject *, PyObject *, PyObject *);
extern int PyDict_DelItem(PyObject *, PyObject *);
extern int PyDict_Next(PyObject *, Py_ssize_t *, PyObject **, PyObject **);
extern PyObject *PyCapsule_New(void *, const char *, void (*)(PyObject *));
extern void *PyCapsule_GetPointer(PyObject *, const char *);
extern unsigned long PyThread_get_thread_ident(void);
extern unsigned long PyThread_start_new_thread(void (*)(void *), void *);
extern PyThreadState *PyEval_SaveThread(void);
extern void PyEval_RestoreThread(PyThreadState *);
extern PyObject *PyErr_Occurred(void);
extern void PyErr_Clear(void);
extern PyObject *PyErr_Format(PyObject *, const char *, ...);
extern PyObject *PyErr_SetFromErrno(PyObject *);
