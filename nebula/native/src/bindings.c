/* The functions by which Python attaches partitions and connections, and takes them back. They run between waits. */
#include "fetch.h"

#include <math.h>
#include <unistd.h>

static const char CAPSULE_NAME[] = "nebula.fast_path";
enum {
    MAX_DESCRIPTOR = 1 << 30
};

FastPath *fast_path_argument(const char *function, PyObject *const *args, Py_ssize_t nargs, Py_ssize_t expected) {
    FastPath *fp = check_argument_count(function, nargs, expected) ? PyCapsule_GetPointer(args[0], CAPSULE_NAME) : NULL;
    if (fp && fp->thread && fp->thread != PyThread_get_thread_ident()) { /* invariant 9 */
        PyErr_Format(PyExc_RuntimeError, "%s() was called from another thread than the reactor's", function);
        return NULL;
    }
    return fp;
}

static void free_fast_path(PyObject *capsule) {
    FastPath *fp = PyCapsule_GetPointer(capsule, CAPSULE_NAME);
    for (size_t i = 0; i < fp->connections.count; i++) {
        if (fp->connections.items[i]) {
            connection_free(fp, fp->connections.items[i]);
        }
    }
    partitions_free(fp);
    if (fp->sync_socket >= 0) {
        close(fp->sync_socket);
    }
    void *allocations[] = {
        fp->connections.items,
        fp->with_pending_acks.items,
        fp->waiting_fetchers.items,
        fp->woken_fetchers.items,
        fp->deferred.items,
        fp->changed.items,
        fp->appended.items,
        fp->urgent.items,
        fp->committed.items,
        fp->journal.table.data,
        fp->journal.head.data,
        fp->journal.parts.items,
        fp->journal.entries.items,
        fp->heard.items,
        fp->in_turn.items,
        fp->to_sync.items,
        fp->sending.items,
        fp->produce_topics.items,
        fp->produce_batches.items,
        fp->deferred_messages.items,
        fp->gathered.data,
        fp->fetch_response.data,
        fp->tls_buffer.data,
        fp->marker_batches.data,
        fp->marker_results.items,
        fp->resumed.items,
        fp,
    };
    for (size_t i = 0; i < LENGTH(allocations); i++) {
        free(allocations[i]);
    }
}

PYTHON_FUNCTION(new_fast_path) {
    if (!check_argument_count("new_fast_path", nargs, 0)) {
        return NULL;
    }
    FastPath *fp = allocate_zeroed(sizeof(FastPath));
    fp->next_deadline = INFINITY;
    fp->sync_socket = -1;
    return PyCapsule_New(fp, CAPSULE_NAME, free_fast_path);
}

static void attach(Partition *partition, const Attachment *attachment, const BatchLimits *admission) {
    clear_reference(&partition->producers);
    partition->producers = new_reference(attachment->producers);
    clear_reference(&partition->last_ends);
    partition->last_ends = new_reference(attachment->last_ends);
    partition->is_attached = true;
    partition->is_leader = admission != NULL;
    partition->admission = admission ? *admission : (BatchLimits){0};
    partition->write_caching = attachment->write_caching;
    partition->next_offset = partition->segment.end_offset;
    partition->capacity = attachment->capacity;
    partition->newest_ms = attachment->newest_ms;
    partition->last_mark = attachment->last_mark;
    partition->persisted = attachment->persisted;
    partition->round = attachment->round;
}

/* attach(fast_path, Attachment) returns whether the partition is attached. `set_commit` has to follow. */
PYTHON_FUNCTION(attach) {
    FastPath *fp = fast_path_argument("attach", args, nargs, 2);
    Attachment attachment;
    ActiveSegment segment;
    BatchLimits admission;
    if (!fp || !unpack_Attachment(args[1], &attachment) || !unpack_ActiveSegment(attachment.segment, &segment)) {
        return NULL;
    }
    bool is_leader = attachment.admission != Py_None;
    Py_ssize_t peer_count = PyList_Size(attachment.peers);
    if (peer_count < 0 || (is_leader && !unpack_BatchLimits(attachment.admission, &admission))) {
        return NULL;
    }
    if (peer_count > MAX_PEERS || (!is_leader && peer_count != 1)) {
        return PyLong_FromLongLong(false);
    }
    Peer peers[MAX_PEERS] = {0};
    for (Py_ssize_t i = 0; i < peer_count; i++) {
        if (!unpack_PeerState(PyList_GetItem(attachment.peers, i), &peers[i].state)) {
            return NULL;
        }
    }
    Partition *partition = partition_with_segment(fp, &segment);
    if (partition) {
        attach(partition, &attachment, is_leader ? &admission : NULL);
        partition->peer_count = (int)peer_count;
        memcpy(partition->peers, peers, sizeof peers);
    }
    return PyLong_FromLongLong(partition != NULL);
}

/* The partition of the group in the second argument. NULL if there is none, or with an exception. */
static Partition *partition_argument(FastPath *fp, PyObject *const *args) {
    int64_t group;
    return fp && as_integer(args[1], &group) ? partition_find(fp, group) : NULL;
}

static Connection *connection_argument(FastPath *fp, PyObject *const *args) {
    int64_t fd;
    if (!fp || !as_integer(args[1], &fd)) {
        return NULL;
    }
    Connection *connection = connection_find(fp, fd);
    if (!connection) {
        PyErr_Format(PyExc_ValueError, "descriptor %lld is not attached", (long long)fd);
    }
    return connection;
}

static PyObject *none_or_exception(void) {
    return PyErr_Occurred() ? NULL : new_reference(Py_None);
}

/* detach(fast_path, group): the partition takes no more batches, and its descriptor is forgotten (invariant 6). Returns
   whether it had deferred batches, which Python has to sync now. */
PYTHON_FUNCTION(detach) {
    FastPath *fp = fast_path_argument("detach", args, nargs, 2);
    Partition *partition = partition_argument(fp, args);
    bool had_deferred = partition && deferred_forget(fp, partition);
    if (partition) {
        partition->is_attached = false;
        partition->segment.fd = -1;
        partition_free_if_unused(fp, partition);
    }
    return PyErr_Occurred() ? NULL : PyLong_FromLongLong(had_deferred);
}

/* set_commit(fast_path, group, term, commit, persisted, wake_at, watches_commits): Python has committed up to (term,
   commit), has synced up to `persisted`, and waits for the commit of `wake_at`. */
PYTHON_FUNCTION(set_commit) {
    FastPath *fp = fast_path_argument("set_commit", args, nargs, 7);
    Partition *partition = partition_argument(fp, args);
    int64_t term, commit, persisted, wake_at;
    if (partition && as_integer(args[2], &term) && as_integer(args[3], &commit) && as_integer(args[4], &persisted)
        && as_integer(args[5], &wake_at)) {
        partition->persisted = persisted;
        partition->wake_at = wake_at;
        partition->are_commits_watched = PyObject_IsTrue(args[6]) > 0;
        if (term == partition->segment.term) {
            partition_set_commit(fp, partition, commit);
        }
    }
    return none_or_exception();
}

/* set_readable(fast_path, ReadableLog): fetches of this leader may be served. */
PYTHON_FUNCTION(set_readable) {
    FastPath *fp = fast_path_argument("set_readable", args, nargs, 2);
    ReadableLog log;
    ActiveSegment segment, previous = {0};
    if (!fp || !unpack_ReadableLog(args[1], &log) || !unpack_ActiveSegment(log.segment, &segment)
        || (log.previous != Py_None && !unpack_ActiveSegment(log.previous, &previous))) {
        return NULL;
    }
    Partition *partition = partition_with_segment(fp, &segment);
    if (partition) {
        partition->is_readable = transactions_set_unstable(partition, log.unstable);
        partition->aborted_until = log.aborted_until;
        partition->previous = previous;
        partition_set_commit(fp, partition, log.commit);
        fetch_wake_readers(fp, partition);
    }
    return none_or_exception();
}

/* set_unreadable(fast_path, group): its consumers return to Python. */
PYTHON_FUNCTION(set_unreadable) {
    FastPath *fp = fast_path_argument("set_unreadable", args, nargs, 2);
    Partition *partition = partition_argument(fp, args);
    if (partition) {
        partition->is_readable = false;
        fetch_wake_readers(fp, partition);
        partition_free_if_unused(fp, partition);
    }
    return none_or_exception();
}

/* take_progress(fast_path, group) returns a PartitionProgress, or None if nothing has changed. */
PYTHON_FUNCTION(take_progress) {
    FastPath *fp = fast_path_argument("take_progress", args, nargs, 2);
    Partition *partition = partition_argument(fp, args);
    if (!partition || !partition->is_changed) {
        return none_or_exception();
    }
    PyObject *progress = partition_take_progress(partition);
    partition_free_if_unused(fp, partition);
    return progress;
}

/* peek_progress(fast_path, group) returns the commit and the size of the active segment, and takes nothing. */
PYTHON_FUNCTION(peek_progress) {
    FastPath *fp = fast_path_argument("peek_progress", args, nargs, 2);
    Partition *partition = partition_argument(fp, args);
    if (!partition) {
        return none_or_exception();
    }
    return Py_BuildValue("(LL)", (long long)partition->commit, (long long)partition->segment.size);
}

/* peek_counters(fast_path, group) returns a PartitionCounters, and takes nothing. */
PYTHON_FUNCTION(peek_counters) {
    FastPath *fp = fast_path_argument("peek_counters", args, nargs, 2);
    Partition *partition = partition_argument(fp, args);
    return partition ? partition_counters(partition) : none_or_exception();
}

/* add_connection(fast_path, ConnectionSetup). It is not writable at first. */
PYTHON_FUNCTION(add_connection) {
    FastPath *fp = fast_path_argument("add_connection", args, nargs, 2);
    ConnectionSetup setup;
    Endpoint endpoint;
    struct iovec received;
    if (!fp || !unpack_ConnectionSetup(args[1], &setup) || !unpack_Endpoint(setup.endpoint, &endpoint)
        || !as_bytes(setup.received, &received)) {
        return NULL;
    }
    if (endpoint.fd < 0 || endpoint.fd >= MAX_DESCRIPTOR || connection_find(fp, endpoint.fd)) {
        return PyErr_Format(PyExc_ValueError, "descriptor %lld is invalid or attached", (long long)endpoint.fd);
    }
    Connection *connection = connection_add(fp, &setup, &endpoint);
    connection_feed(fp, connection, received);
    if (setup.fetcher != Py_None && !fetcher_create(fp, connection, setup.fetcher)) {
        connection_free(fp, connection);
    }
    return none_or_exception();
}

/* set_writable(fast_path, fd, is_writable) */
PYTHON_FUNCTION(set_writable) {
    FastPath *fp = fast_path_argument("set_writable", args, nargs, 3);
    Connection *connection = connection_argument(fp, args);
    if (connection) {
        connection->is_writable = PyObject_IsTrue(args[2]) > 0;
        fp->acks_may_be_due |= connection->waiting.count > 0;
    }
    return none_or_exception();
}

/* resume(fast_path, fd): the next wait tries the client's held request again. */
PYTHON_FUNCTION(resume) {
    FastPath *fp = fast_path_argument("resume", args, nargs, 2);
    Connection *connection = connection_argument(fp, args);
    if (connection && connection->hold == HELD) {
        connection->hold = RESUMED;
        connection_continue_later(fp, connection);
    }
    return none_or_exception();
}

/* grant_credit(fast_path, fd, credit, wants_sample): the next wait accepts so many bytes, whatever the commit budget.
   With `wants_sample`, it reports one of their batches. */
PYTHON_FUNCTION(grant_credit) {
    FastPath *fp = fast_path_argument("grant_credit", args, nargs, 4);
    Connection *connection = connection_argument(fp, args);
    if (connection && as_integer(args[2], &connection->credit) && connection->awaits_budget) {
        connection->awaits_budget = false;
        connection->wants_sample = PyObject_IsTrue(args[3]) > 0;
        connection_continue_later(fp, connection);
    }
    return none_or_exception();
}

/* suspend(fast_path, fd): no further request of the client is handled. Returns false if that was so before. */
PYTHON_FUNCTION(suspend) {
    Connection *connection = connection_argument(fast_path_argument("suspend", args, nargs, 2), args);
    if (!connection) {
        return NULL;
    }
    bool was_served = !connection->is_returned;
    connection_suspend(connection);
    return PyLong_FromLongLong(was_served);
}

/* remove_clients(fast_path, group), for a partition that leads no more, returns two lists of descriptors: the producers
   that wait for it, which Python has to release at once, and the consumers that this call has suspended. */
PYTHON_FUNCTION(remove_clients) {
    FastPath *fp = fast_path_argument("remove_clients", args, nargs, 2);
    Partition *partition = partition_argument(fp, args);
    if (PyErr_Occurred()) {
        return NULL;
    }
    PyObject *clients = Py_BuildValue("(NN)", produce_list_clients(fp, partition), fetch_remove_readers(partition));
    if (partition) {
        partition_free_if_unused(fp, partition);
    }
    return clients;
}

/* request_count(fast_path, fd) returns how many requests of a client were handled. */
PYTHON_FUNCTION(request_count) {
    Connection *connection = connection_argument(fast_path_argument("request_count", args, nargs, 2), args);
    return connection ? PyLong_FromLongLong(connection->produces + connection->fetches) : NULL;
}

/* release(fast_path, fd) forgets a connection and returns a Released. */
PYTHON_FUNCTION(release) {
    FastPath *fp = fast_path_argument("release", args, nargs, 2);
    Connection *connection = connection_argument(fp, args);
    if (!connection) {
        return NULL;
    }
    PyObject *ungranted = connection->ungranted_identity;
    Released released = {
        .pending_acks = produce_release(fp, connection),
        .produces = connection->produces,
        .fetches = connection->fetches,
        .allowance = connection->allowance,
        .uncommitted = connection->uncommitted,
        .credit = connection->credit,
        .was_refused = connection->is_returned && !connection->is_suspended,
        .taken_batches = (int64_t)connection->taken_batches,
        .ungranted_identity = new_reference(ungranted ? ungranted : Py_None),
    };
    fetcher_release(fp, connection, &released);
    size_t size = connection->end - connection->start;
    released.received = new_bytes(size ? connection->buffer + connection->start : NULL, size);
    if (connection->kind == OUTBOUND_PEER) {
        replication_forget_outbound(fp, connection->endpoint.fd);
    }
    connection_free(fp, connection);
    return pack_Released(released);
}
