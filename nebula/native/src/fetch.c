/* Fetchers: the partitions of a consumer's connection, and how its requests change them (KIP-227). */
#include "fetch.h"

enum {
    MIN_VERSION = 4,
    LOG_START_VERSION = 5,
    SESSION_VERSION = 7,
    LEADER_EPOCH_VERSION = 9,
    RACK_VERSION = 11,
    FLEXIBLE_VERSION = 12,
    TOPIC_ID_VERSION = 13,
    REPLICA_STATE_VERSION = 15,
    MAX_VERSION = 18,
    READ_COMMITTED = 1,
    NO_SESSION_EPOCH = -1,
    MAX_WAIT_MS = 60000, /* as in kafka/long_poll.py */
};

static bool has_session(const Fetcher *fetcher) {
    return fetcher->setup.session_id != 0;
}

static void list_row(Fetcher *fetcher, FetchRow *row) {
    if (!row->is_listed) {
        row->is_listed = true;
        VECTOR_PUSH(fetcher->listed, row);
    }
}

static void set_active(Fetcher *fetcher, FetchRow *row, bool is_active) {
    if (row->is_active != is_active) {
        fetcher->active_count += is_active ? 1 : (size_t)-1;
        row->is_active = is_active;
        row->sent_high_watermark = -1;
    }
}

/* Searches the shorter list. Consumers name their partitions in about the same order in each request. */
static FetchRow *find_row(const Connection *connection, const Partition *partition) {
    Fetcher *fetcher = connection->fetcher;
    if (!partition) {
        return NULL;
    }
    if (partition->readers.count < fetcher->rows.count) {
        for (size_t i = 0; i < partition->readers.count; i++) {
            if (partition->readers.items[i]->connection == connection) {
                return partition->readers.items[i];
            }
        }
        return NULL;
    }
    for (size_t i = 0; i < fetcher->rows.count; i++) {
        size_t at = (fetcher->next_row + i) % fetcher->rows.count;
        if (fetcher->rows.items[at]->partition == partition) {
            fetcher->next_row = at + 1;
            return fetcher->rows.items[at];
        }
    }
    return NULL;
}

/* Makes a partition part of the session or request. Returns NULL if it is not readable. */
static FetchRow *activate_row(FastPath *fp, Connection *connection, const TopicGrant *grant, int64_t index) {
    Partition *partition = partition_find(fp, granted_group(grant, index));
    if (!partition || !partition->is_readable) {
        return NULL;
    }
    FetchRow *row = find_row(connection, partition);
    if (!row) {
        row = allocate_zeroed(sizeof(FetchRow));
        row->connection = connection;
        row->partition = partition;
        row->index = (int32_t)index;
        VECTOR_PUSH(partition->readers, row);
        VECTOR_PUSH(connection->fetcher->rows, row);
    }
    row->topic = grant->name;
    set_active(connection->fetcher, row, true);
    list_row(connection->fetcher, row);
    return row;
}

static bool add_position(FastPath *fp, Connection *connection, PyObject *tuple) {
    const FetcherSetup *setup = &connection->fetcher->setup;
    FetchPosition position;
    struct iovec name;
    TopicGrant grant;
    if (!unpack_FetchPosition(tuple, &position) || !as_bytes(position.topic, &name)
        || (setup->by_id && name.iov_len != TOPIC_ID_SIZE) || !find_grant(setup->grants, name, setup->by_id, &grant)) {
        return false;
    }
    FetchRow *row = activate_row(fp, connection, &grant, position.partition);
    if (!row) {
        return false;
    }
    row->leader_epoch = (int32_t)position.leader_epoch;
    row->last_fetched_epoch = (int32_t)position.last_fetched_epoch;
    row->offset = position.offset;
    row->max_bytes = (int32_t)position.max_bytes;
    row->sent_high_watermark = position.sent_high_watermark;
    row->sent_log_start = position.sent_log_start;
    row->read_start = (Cursor){position.hint_offset, position.hint_term, position.hint_position,
                               segment_id(&row->partition->segment)};
    return true;
}

bool fetcher_create(FastPath *fp, Connection *connection, PyObject *tuple) {
    FetcherSetup setup;
    if (!unpack_FetcherSetup(tuple, &setup)) {
        return false;
    }
    Py_IncRef(setup.client_id);
    Py_IncRef(setup.rack);
    Py_IncRef(setup.grants);
    connection->fetcher = allocate_zeroed(sizeof(Fetcher));
    connection->fetcher->setup = setup;
    connection->fetcher->setup.positions = NULL;
    for (Py_ssize_t i = 0, count = PyList_Size(setup.positions); i < count; i++) {
        if (!add_position(fp, connection, PyList_GetItem(setup.positions, i))) {
            fetcher_free(fp, connection);
            break;
        }
    }
    return !PyErr_Occurred();
}

static PyObject *list_positions(const Fetcher *fetcher) {
    PyObject *positions = PyList_New(0);
    for (size_t i = 0; i < fetcher->rows.count; i++) {
        const FetchRow *row = fetcher->rows.items[i];
        if (!row->is_active) {
            continue;
        }
        FetchPosition position = {
            .topic = new_reference(row->topic),
            .partition = row->index,
            .leader_epoch = row->leader_epoch,
            .last_fetched_epoch = row->last_fetched_epoch,
            .offset = row->offset,
            .max_bytes = row->max_bytes,
            .sent_high_watermark = row->sent_high_watermark,
            .sent_log_start = row->sent_log_start,
        };
        append_new(positions, pack_FetchPosition(position));
    }
    return positions;
}

void fetcher_release(const FastPath *fp, Connection *connection, Released *released) {
    const Fetcher *fetcher = connection->fetcher;
    bool session_has_changed = fetcher && has_session(fetcher) && connection->fetches;
    released->positions = session_has_changed ? list_positions(fetcher) : new_reference(Py_None);
    released->session_epoch = fetcher ? fetcher->setup.session_epoch : 0;
    if (fetcher && fetcher->is_waiting) {
        int64_t left_ms = (int64_t)((fetcher->request.deadline - fp->now) * 1000);
        store_i32(connection->buffer + connection->start + fetcher->request.max_wait_at, MAX_OF(left_ms, 1));
    }
}

void fetcher_free(FastPath *fp, Connection *connection) {
    Fetcher *fetcher = connection->fetcher;
    if (!fetcher) {
        return;
    }
    connection->fetcher = NULL;
    VECTOR_REMOVE(fp->waiting_fetchers, connection);
    VECTOR_REMOVE(fp->woken_fetchers, connection);
    for (size_t i = 0; i < fetcher->rows.count; i++) {
        FetchRow *row = fetcher->rows.items[i];
        if (row->partition) {
            VECTOR_REMOVE(row->partition->readers, row);
            partition_free_if_unused(fp, row->partition);
        }
        free(row);
    }
    clear_reference(&fetcher->setup.client_id);
    clear_reference(&fetcher->setup.rack);
    clear_reference(&fetcher->setup.grants);
    free(fetcher->rows.items);
    free(fetcher->listed.items);
    free(fetcher);
}

void fetch_wake(FastPath *fp, Connection *connection) {
    Fetcher *fetcher = connection->fetcher;
    if (fetcher->is_waiting && !fetcher->is_woken) {
        fetcher->is_woken = true;
        VECTOR_PUSH(fp->woken_fetchers, connection);
    }
}

void fetch_wake_readers(FastPath *fp, Partition *partition) {
    for (size_t i = 0; i < partition->readers.count; i++) {
        FetchRow *row = partition->readers.items[i];
        if (row->is_active) {
            list_row(row->connection->fetcher, row);
            fetch_wake(fp, row->connection);
        }
    }
}

PyObject *fetch_remove_readers(Partition *partition) {
    PyObject *descriptors = PyList_New(0);
    while (partition && partition->readers.count) {
        FetchRow *row = partition->readers.items[--partition->readers.count];
        row->partition = NULL;
        if (!row->connection->is_returned) {
            connection_suspend(row->connection);
            append_new(descriptors, PyLong_FromLongLong(row->connection->endpoint.fd));
        }
    }
    return descriptors;
}

/* Reads up to the topics. Returns false unless the request continues what Python has attached. */
static bool read_request_header(const FastPath *fp, Fetcher *fetcher, Reader *reader) {
    FetchRequest *request = &fetcher->request;
    const uint8_t *frame = reader->at - FRAME_LENGTH_SIZE;
    request->size = (size_t)(reader->end - frame);
    read_i16(reader); /* API key */
    int version = request->version = read_i16(reader);
    if (version < MIN_VERSION || version > MAX_VERSION || (version >= TOPIC_ID_VERSION) != fetcher->setup.by_id) {
        return false;
    }
    request->flexible = version >= FLEXIBLE_VERSION;
    request->correlation_id = read_i32(reader);
    int16_t encoded_size = read_i16(reader);
    int16_t client_id_size = MAX_OF(encoded_size, 0);
    const uint8_t *client_id = read_bytes(reader, client_id_size);
    read_no_tags(reader, request->flexible);
    int32_t replica_id = version < REPLICA_STATE_VERSION ? read_i32(reader) : -1;
    request->max_wait_at = (size_t)(reader->at - frame);
    int32_t max_wait_ms = read_i32(reader);
    request->received_at = fp->now;
    request->deadline = fp->now + MIN_OF(max_wait_ms, MAX_WAIT_MS) / 1000.0;
    request->min_bytes = read_i32(reader);
    request->max_bytes = read_i32(reader);
    request->read_committed = read_u8(reader) == READ_COMMITTED;
    int32_t session_id = version >= SESSION_VERSION ? read_i32(reader) : 0;
    int32_t session_epoch = version >= SESSION_VERSION ? read_i32(reader) : NO_SESSION_EPOCH;
    return !reader->failed && replica_id < 0 && session_id == fetcher->setup.session_id
           && session_epoch == fetcher->setup.session_epoch
           && bytes_equal(fetcher->setup.client_id, client_id, (size_t)client_id_size);
}

/* Reads a topic's name and the number of its partitions. Returns -1 if the topic is not granted. */
static int64_t read_topic(const Fetcher *fetcher, Reader *reader, TopicGrant *grant) {
    bool flexible = fetcher->request.flexible;
    int64_t size = fetcher->setup.by_id ? TOPIC_ID_SIZE : read_string_length(reader, flexible);
    struct iovec name = part_of(read_bytes(reader, size), (size_t)size);
    int64_t count = read_length(reader, flexible);
    return !reader->failed && find_grant(fetcher->setup.grants, name, fetcher->setup.by_id, grant) ? count : -1;
}

static bool read_partition(FastPath *fp, Connection *connection, Reader *reader, const TopicGrant *grant) {
    const FetchRequest *request = &connection->fetcher->request;
    int32_t index = read_i32(reader);
    int32_t leader_epoch = request->version >= LEADER_EPOCH_VERSION ? read_i32(reader) : -1;
    int64_t offset = read_i64(reader);
    int32_t last_fetched_epoch = request->flexible ? read_i32(reader) : -1;
    if (request->version >= LOG_START_VERSION) {
        read_i64(reader); /* a follower's log start */
    }
    int32_t max_bytes = read_i32(reader);
    read_no_tags(reader, request->flexible);
    FetchRow *row = reader->failed ? NULL : activate_row(fp, connection, grant, index);
    if (!row || row->request_number == fp->request_number) {
        return false;
    }
    row->request_number = fp->request_number;
    row->leader_epoch = leader_epoch;
    row->last_fetched_epoch = last_fetched_epoch;
    row->offset = offset;
    row->max_bytes = max_bytes;
    return true;
}

static bool read_topics(FastPath *fp, Connection *connection, Reader *reader) {
    bool flexible = connection->fetcher->request.flexible;
    int64_t topics = read_length(reader, flexible);
    for (int64_t i = 0; i < topics; i++) {
        TopicGrant grant;
        int64_t partitions = read_topic(connection->fetcher, reader, &grant);
        if (partitions < 1) {
            return false;
        }
        for (; partitions; partitions--) {
            if (!read_partition(fp, connection, reader, &grant)) {
                return false;
            }
        }
        read_no_tags(reader, flexible);
    }
    return topics >= 0;
}

static bool read_forgotten_topics(FastPath *fp, Connection *connection, Reader *reader) {
    Fetcher *fetcher = connection->fetcher;
    int64_t topics = fetcher->request.version >= SESSION_VERSION ? read_length(reader, fetcher->request.flexible) : 0;
    for (int64_t i = 0; i < topics; i++) {
        TopicGrant grant;
        int64_t partitions = read_topic(fetcher, reader, &grant);
        if (partitions < 0 || !has_session(fetcher)) {
            return false;
        }
        for (; partitions; partitions--) {
            int32_t index = read_i32(reader);
            if (reader->failed) {
                return false;
            }
            FetchRow *row = find_row(connection, partition_find(fp, granted_group(&grant, index)));
            if (row) {
                set_active(fetcher, row, false);
            }
        }
        read_no_tags(reader, fetcher->request.flexible);
    }
    return topics >= 0;
}

/* Python decides where a consumer in another rack should read. */
static bool read_rack(const Fetcher *fetcher, Reader *reader) {
    int64_t size = fetcher->request.version >= RACK_VERSION ? read_string_length(reader, fetcher->request.flexible) : 0;
    const uint8_t *rack = read_bytes(reader, size);
    return !reader->failed && (!size || bytes_equal(fetcher->setup.rack, rack, (size_t)size));
}

static void forget_listed_rows(Fetcher *fetcher) {
    for (size_t i = 0; i < fetcher->listed.count; i++) {
        fetcher->listed.items[i]->is_listed = false;
        set_active(fetcher, fetcher->listed.items[i], false);
    }
    fetcher->listed.count = 0;
}

bool fetch_take_request(FastPath *fp, Connection *connection, Reader reader) {
    Fetcher *fetcher = connection->fetcher;
    if (fetcher && fetcher->is_waiting) {
        return true; /* a read that brought nothing new, such as a part of a TLS record */
    }
    /* Earlier responses must have left (invariant 5). */
    if (!fetcher || !connection->is_writable || connection->waiting.count
        || !read_request_header(fp, fetcher, &reader)) {
        return false;
    }
    if (!has_session(fetcher)) {
        forget_listed_rows(fetcher);
    }
    fp->request_number++;
    if (!read_topics(fp, connection, &reader) || !read_forgotten_topics(fp, connection, &reader)
        || !read_rack(fetcher, &reader)) {
        return false;
    }
    read_no_tags(&reader, fetcher->request.flexible);
    if (!is_read_completely(&reader) || !fetcher->active_count || PyErr_Occurred()) {
        return false;
    }
    fetcher->is_waiting = true;
    VECTOR_PUSH(fp->waiting_fetchers, connection);
    fp->next_deadline = MIN_OF(fp->next_deadline, fetcher->request.deadline);
    fetch_wake(fp, connection);
    return true;
}
