/* The fast path's I/O as methods of a Python object, for the simulator and the tests. */
#include "fast_path.h"

/* A method that raises counts as `failure`; the exception ends the wait. */
static int64_t integer_result(PyObject *returned, int64_t failure) {
    int64_t result = returned ? PyLong_AsLongLong(returned) : failure;
    Py_DecRef(returned);
    return result;
}

static int simulated_write(FastPath *fp, int fd, const struct iovec *parts, size_t count, int64_t position) {
    PyObject *data = join_parts(parts, count, 0);
    return (int)integer_result(PyObject_CallMethod(fp->simulator, "write", "iNL", fd, data, (long long)position), -1);
}

static int simulated_read(FastPath *fp, int fd, uint8_t *to, size_t size, int64_t position) {
    PyObject *returned = PyObject_CallMethod(fp->simulator, "read", "inL", fd, (Py_ssize_t)size, (long long)position);
    struct iovec data;
    bool is_complete = returned && as_bytes(returned, &data) && data.iov_len == size;
    if (is_complete) {
        memcpy(to, data.iov_base, size);
    }
    Py_DecRef(returned);
    return is_complete ? 0 : -1;
}

static int simulated_sync(FastPath *fp, int fd) {
    return (int)integer_result(PyObject_CallMethod(fp->simulator, "sync", "i", fd), -1);
}

static int simulated_begin_sync(FastPath *, int) {
    return 0;
}

/* The sync happens as late as it can, so that an early acknowledgement is lost in a crash. */
static int simulated_end_sync(FastPath *fp, int fd, double *seconds) {
    if (PyErr_Occurred()) {
        return -1;
    }
    double started_at = fp->io->now(fp);
    int error = simulated_sync(fp, fd);
    *seconds = PyErr_Occurred() ? 0 : fp->io->now(fp) - started_at;
    return error;
}

static void simulated_start_writeback(int) {
}

static size_t simulated_send(FastPath *fp, Connection *connection, const struct iovec *parts, size_t count) {
    PyObject *data = join_parts(parts, count, 0);
    return (size_t)integer_result(PyObject_CallMethod(fp->simulator, "send", "iN", (int)connection->endpoint.fd, data),
                                  0);
}

static double simulated_now(FastPath *fp) {
    return (double)integer_result(PyObject_CallMethod(fp->simulator, "microseconds", NULL), 0) / 1e6;
}

static const IoOps SIMULATED_IO = {
    .write = simulated_write,
    .read = simulated_read,
    .sync = simulated_sync,
    .begin_sync = simulated_begin_sync,
    .end_sync = simulated_end_sync,
    .start_writeback = simulated_start_writeback,
    .send = simulated_send,
    .now = simulated_now,
};

/* `arrivals` maps descriptors to the bytes that have arrived on them. */
static void simulate_turn(FastPath *fp, PyObject *arrivals) {
    fp->now = simulated_now(fp);
    Py_ssize_t position = 0;
    PyObject *fd, *bytes;
    while (!has_failed(fp) && PyDict_Next(arrivals, &position, &fd, &bytes)) {
        Connection *connection = connection_find(fp, PyLong_AsLongLong(fd));
        struct iovec data;
        if (!connection || connection->kind == OUTBOUND_PEER) {
            PyErr_Format(PyExc_ValueError, "simulate(): the fast path does not read this descriptor");
        } else if (as_bytes(bytes, &data)) {
            connection_feed(fp, connection, data);
            connection_take_frames(fp, connection);
        }
    }
    if (fp->journal.bytes_in_flight && !has_failed(fp)) {
        fp->journal.has_sync_ended = integer_result(PyObject_CallMethod(fp->simulator, "has_sync_ended", NULL), 0);
    }
    connections_take_resumed(fp);
    turn_end(fp);
}

/* simulate(fast_path, WaitLimits, io, turns) returns a WaitReport. See `FastPath.simulate`. */
PYTHON_FUNCTION(simulate) {
    FastPath *fp = fast_path_argument("simulate", args, nargs, 4);
    if (!fp) {
        return NULL;
    }
    fp->simulator = args[2];
    if (!wait_begin(fp, &SIMULATED_IO, args[1])) {
        return NULL;
    }
    while (!fp->needs_python && !has_failed(fp)) {
        PyObject *arrivals = PyIter_Next(args[3]);
        if (!arrivals) {
            break;
        }
        simulate_turn(fp, arrivals);
        Py_DecRef(arrivals);
    }
    connections_take_resumed(fp); /* a real wait has at least one turn */
    return wait_end(fp);
}
