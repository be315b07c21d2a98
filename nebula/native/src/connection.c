/* Connections: their receive buffers, the frames in them, and what is sent. */
#include "fetch.h"

enum {
    MAX_KEPT_BUFFER = 16 << 20, /* a client's larger buffer is reduced after its request */
};

Connection *connection_find(FastPath *fp, int64_t fd) {
    return fd >= 0 && (size_t)fd < fp->connections.count ? fp->connections.items[fd] : NULL;
}

Connection *connection_add(FastPath *fp, const ConnectionSetup *setup, const Endpoint *endpoint) {
    assert(!connection_find(fp, endpoint->fd)); /* invariant 6 */
    while (fp->connections.count <= (size_t)endpoint->fd) {
        VECTOR_PUSH(fp->connections, NULL);
    }
    Connection *connection = fp->connections.items[endpoint->fd] = allocate_zeroed(sizeof(Connection));
    connection->endpoint = *endpoint;
    Py_IncRef(endpoint->tls_owner); /* it keeps OpenSSL's objects alive */
    connection->kind = (ConnectionKind)setup->kind;
    connection->sender = setup->sender;
    connection->grants = new_reference(setup->grants);
    connection->identity = new_reference(setup->identity);
    connection->allowance = setup->allowance;
    return connection;
}

void connection_free(FastPath *fp, Connection *connection) {
    if (connection->kind == CLIENT) {
        fp->client_memory -= connection->capacity;
        fp->uncommitted -= connection->uncommitted;
    }
    fp->connections.items[connection->endpoint.fd] = NULL;
    VECTOR_REMOVE(fp->resumed, connection);
    fetcher_free(fp, connection);
    clear_reference(&connection->endpoint.tls_owner);
    clear_reference(&connection->grants);
    clear_reference(&connection->identity);
    clear_reference(&connection->ungranted_identity);
    free(connection->buffer);
    free(connection->waiting.items);
    free(connection->responses.data);
    free(connection->outgoing.items);
    free(connection);
}

void leave_to_python(FastPath *fp, LeftoverKind kind, const Connection *connection, PyObject *payload) {
    fp->needs_python = true;
    if (payload) {
        append_new(fp->leftovers, Py_BuildValue("(iLN)", (int)kind, (long long)connection->endpoint.fd, payload));
    }
}

void connection_return(FastPath *fp, Connection *connection) {
    if (!connection->is_returned) {
        connection->is_returned = true;
        leave_to_python(fp, LEFTOVER_CONNECTION, connection, new_reference(Py_None));
    }
}

void connection_suspend(Connection *connection) {
    connection->is_suspended |= !connection->is_returned;
    connection->is_returned = true;
}

/* A large frame gets space for several, so that few of them are moved. */
static size_t capacity_for(size_t needed) {
    return needed + MIN_OF(3 * needed, MAX_READ_AHEAD);
}

/* Whether a frame may be received here. A quarter of the clients' memory is kept for small requests. */
static bool may_receive(const FastPath *fp, const Connection *connection, size_t size) {
    size_t needed = FRAME_LENGTH_SIZE + size;
    if (connection->kind != CLIENT) {
        return size <= MAX_PEER_FRAME;
    }
    size_t with_frame = fp->client_memory - connection->capacity + capacity_for(needed);
    return size <= MAX_CLIENT_FRAME
           && (needed <= connection->capacity || with_frame <= (size_t)fp->limits.max_receive_memory / 4 * 3);
}

/* The frame that has begun fits too. */
void connection_reserve(FastPath *fp, Connection *connection, size_t size) {
    size_t received = connection->end - connection->start;
    size_t needed = received + size;
    if (received >= FRAME_LENGTH_SIZE) {
        size_t frame_size = load_u32(connection->buffer + connection->start);
        if (may_receive(fp, connection, frame_size)) {
            needed = MAX_OF(needed, FRAME_LENGTH_SIZE + frame_size);
        }
    }
    if (received && connection->start + needed <= connection->capacity) {
        return;
    }
    if (received) {
        memmove(connection->buffer, connection->buffer + connection->start, received);
    }
    connection->start = 0;
    connection->end = received;
    bool is_oversized = connection->kind == CLIENT && connection->capacity > MAX_KEPT_BUFFER
                        && connection->capacity > capacity_for(needed);
    if (needed <= connection->capacity && !is_oversized) {
        return;
    }
    size_t capacity = capacity_for(needed);
    if (connection->kind == CLIENT) {
        fp->client_memory += capacity - connection->capacity;
    }
    connection->buffer = reallocate(connection->buffer, capacity);
    connection->capacity = capacity;
}

void connection_feed(FastPath *fp, Connection *connection, struct iovec data) {
    if (data.iov_len) {
        connection_reserve(fp, connection, data.iov_len);
        memcpy(connection->buffer + connection->end, data.iov_base, data.iov_len);
        connection->end += data.iov_len;
    }
}

static bool is_held(const Connection *connection) {
    return connection->hold == HELD || connection->awaits_budget;
}

/* Returns false if the connection has to return to Python. */
static bool take_frames(FastPath *fp, Connection *connection) {
    if (is_held(connection)) {
        size_t first_size = FRAME_LENGTH_SIZE + load_u32(connection->buffer + connection->start);
        return connection->end - connection->start <= first_size + MAX_READ_AHEAD;
    }
    while (connection->end - connection->start >= FRAME_LENGTH_SIZE && !has_failed(fp)) {
        const uint8_t *frame = connection->buffer + connection->start + FRAME_LENGTH_SIZE;
        size_t received = connection->end - connection->start - FRAME_LENGTH_SIZE;
        size_t size = load_u32(frame - FRAME_LENGTH_SIZE);
        if (!size || !may_receive(fp, connection, size)) {
            return false;
        }
        if (size > received) {
            return true;
        }
        if (connection->kind == INBOUND_PEER) {
            replication_take_frame(fp, connection, frame, size);
        } else if (size >= sizeof(int16_t) && load_i16(frame) == API_FETCH) {
            /* A fetch stays in the buffer (invariant 7). Python handles requests that are pipelined behind one. */
            return size == received && fetch_take_request(fp, connection, reader_of(frame, size));
        } else if (!produce_take_request(fp, connection, reader_of(frame, size))) {
            return is_held(connection) || connection->is_resumed;
        }
        connection->start += FRAME_LENGTH_SIZE + size;
    }
    return true;
}

void connection_take_frames(FastPath *fp, Connection *connection) {
    if (connection->is_returned || connection->is_resumed) {
        return;
    }
    if (!take_frames(fp, connection)
        || (connection->kind == CLIENT && fp->client_memory > (size_t)fp->limits.max_receive_memory)) {
        connection_return(fp, connection);
    }
}

void connection_continue_later(FastPath *fp, Connection *connection) {
    if (!connection->is_resumed) {
        connection->is_resumed = true;
        VECTOR_PUSH(fp->resumed, connection);
    }
}

void connections_take_resumed(FastPath *fp) {
    size_t count = fp->resumed.count;
    if (!count) {
        return;
    }
    for (size_t i = 0; i < count; i++) {
        fp->resumed.items[i]->is_resumed = false;
        connection_take_frames(fp, fp->resumed.items[i]);
    }
    fp->resumed.count -= count;
    memmove(fp->resumed.items, fp->resumed.items + count, fp->resumed.count * sizeof *fp->resumed.items);
}

void connection_send(FastPath *fp, Connection *connection, const struct iovec *parts, size_t count) {
    assert(!fp->fatal_errno); /* invariant 4 */
    size_t sent = connection->is_writable ? fp->io->send(fp, connection, parts, count) : 0;
    if (sent < total_size(parts, count) && !has_failed(fp)) {
        connection->is_writable = false;
        leave_to_python(fp, LEFTOVER_UNSENT, connection, join_parts(parts, count, sent));
    }
}
