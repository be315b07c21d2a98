/* The responses to produce requests, which wait for the commits of their batches. */
#include "fast_path.h"

static bool is_committed(const WaitingBatch *waiting) {
    return waiting->partition->commit >= waiting->end_offset;
}

static void forget_batch(FastPath *fp, const WaitingBatch *waiting) {
    assert(waiting->partition->pending_acks > 0);
    waiting->partition->pending_acks--;
    partition_free_if_unused(fp, waiting->partition);
}

/* Takes committed batches out of the budget, also if their responses cannot be sent yet. */
static void count_committed(FastPath *fp, Connection *connection) {
    const WaitingBatch *waiting = connection->waiting.items;
    while (connection->committed_batches < connection->waiting.count
           && is_committed(&waiting[connection->committed_batches])) {
        int64_t size = batch_size(waiting[connection->committed_batches++].header);
        connection->uncommitted -= size;
        fp->uncommitted -= size;
        fp->committed_bytes += size;
        fp->needs_python |= fp->committed_bytes >= fp->limits.wake_after_committed;
    }
}

/* Sends the responses whose batches are all committed, from the oldest request on (invariant 5). */
static void send_due_responses(FastPath *fp, Connection *connection) {
    WaitingBatch *waiting = connection->waiting.items;
    size_t due_batches = 0;
    size_t due_bytes = 0;
    size_t of_whole_requests = connection->waiting.count - connection->taken_batches;
    for (size_t i = 0; i < MIN_OF(connection->committed_batches, of_whole_requests); i++) {
        if (waiting[i].response_size || !waiting[i].has_response) {
            due_batches = i + 1;
            due_bytes += waiting[i].response_size;
        }
    }
    if (!due_batches) {
        return;
    }
    if (due_bytes) {
        struct iovec responses = part_of(connection->responses.data, due_bytes);
        connection_send(fp, connection, &responses, 1);
        buffer_drop_front(&connection->responses, due_bytes);
    }
    for (size_t i = 0; i < due_batches; i++) {
        if (waiting[i].response_size) {
            connection->pending_requests--;
            histogram_observe(&fp->produce_times, fp->now - waiting[i].received_at);
        }
        forget_batch(fp, &waiting[i]);
    }
    connection->waiting.count -= due_batches;
    memmove(waiting, waiting + due_batches, connection->waiting.count * sizeof *waiting);
    connection->committed_batches -= due_batches;
    if (!connection->is_writable) {
        connection_return(fp, connection); /* Python stops reading from a client that does not read */
    }
}

void produce_send_responses(FastPath *fp) {
    if (!fp->acks_may_be_due) {
        return;
    }
    fp->acks_may_be_due = false;
    size_t kept = 0;
    for (size_t i = 0; i < fp->with_pending_acks.count; i++) {
        Connection *connection = fp->with_pending_acks.items[i];
        count_committed(fp, connection);
        if (connection->is_writable && !has_failed(fp)) {
            send_due_responses(fp, connection);
        }
        if (connection->waiting.count) {
            fp->with_pending_acks.items[kept++] = connection;
        }
    }
    fp->with_pending_acks.count = kept;
}

static bool waits_for(const Connection *connection, const Partition *partition) {
    for (size_t i = 0; i < connection->waiting.count; i++) {
        if (connection->waiting.items[i].partition == partition) {
            return true;
        }
    }
    return false;
}

PyObject *produce_list_clients(const FastPath *fp, const Partition *partition) {
    PyObject *descriptors = PyList_New(0);
    for (size_t i = 0; partition && partition->pending_acks && i < fp->with_pending_acks.count; i++) {
        const Connection *connection = fp->with_pending_acks.items[i];
        if (waits_for(connection, partition)) {
            append_new(descriptors, PyLong_FromLongLong(connection->endpoint.fd));
        }
    }
    return descriptors;
}

PyObject *produce_release(FastPath *fp, Connection *connection) {
    PyObject *pending = PyList_New(0);
    const uint8_t *response = connection->responses.data;
    for (size_t i = 0; i < connection->waiting.count; i++) {
        const WaitingBatch *waiting = &connection->waiting.items[i];
        PendingAck ack = {
            .group = waiting->partition->segment.group,
            .term = waiting->partition->segment.term,
            .end_offset = waiting->end_offset,
            .is_committed = is_committed(waiting),
            .header = new_bytes(waiting->header, BATCH_HEADER_SIZE),
            .version = waiting->version,
            .response = new_bytes(response, waiting->response_size),
            .has_response = waiting->has_response,
        };
        append_new(pending, pack_PendingAck(ack));
        if (waiting->response_size) {
            response += waiting->response_size;
        }
        forget_batch(fp, waiting);
    }
    connection->waiting.count = 0;
    VECTOR_REMOVE(fp->with_pending_acks, connection);
    return pending;
}
