/* The module `nebula.native._native`. SOURCE is the checksum of these files, which the builder defines. */
#include "columns.h"
#include "crc32c.h"
#include "fast_path.h"
#include "murmur2.h"
#include "producers.h"
#include "records.h"
#include "tuples.h"

#define METHOD(name) {#name, (PyCFunction)(void *)py_##name, METH_FASTCALL, NULL}

static PyMethodDef methods[] = {
    METHOD(follow),
    METHOD(remember),
    METHOD(columns),
    METHOD(json_lines),
    METHOD(boundary_fields),
    METHOD(new_fast_path),
    METHOD(attach),
    METHOD(detach),
    METHOD(set_commit),
    METHOD(set_readable),
    METHOD(set_unreadable),
    METHOD(take_progress),
    METHOD(peek_progress),
    METHOD(peek_counters),
    METHOD(add_connection),
    METHOD(set_writable),
    METHOD(resume),
    METHOD(grant_credit),
    METHOD(suspend),
    METHOD(remove_clients),
    METHOD(request_count),
    METHOD(release),
    METHOD(simulate),
    METHOD(murmur2),
    METHOD(crc32c),
    METHOD(encode_records),
    METHOD(verify),
    METHOD(untrack_tuples),
    METHOD(deferred_entries),
    METHOD(deferred_framed),
    METHOD(deferred_synced),
    METHOD(deferred_leave),
#ifdef HAS_LINUX_IO
    METHOD(wait),
    METHOD(use_tls),
    METHOD(sync_files),
    METHOD(write_back_files),
#endif
    {NULL, NULL, 0, NULL},
};

static int initialize(PyObject *module) {
    crc32c_initialize();
    return PyModule_AddIntConstant(module, "SOURCE", SOURCE);
}

static PyModuleDef_Slot slots[] = {
    {Py_mod_exec, (void *)initialize},
    {0, NULL},
};

static PyModuleDef definition = {
    .m_base = PyModuleDef_HEAD_INIT,
    .m_name = "_native",
    .m_methods = methods,
    .m_slots = slots,
};

PyMODINIT_FUNC PyInit__native(void) {
    return PyModuleDef_Init(&definition);
}
