/* Produce requests whose batches are all valid and for attached leaders, and the responses that wait for commits. */
#include "fast_path.h"

#include "crc32c.h"
#include "producers.h"

enum {
    MIN_VERSION = 7, /* the first that allows every compression codec */
    RECORD_ERRORS_VERSION = 8,
    FLEXIBLE_VERSION = 9,
    TOPIC_ID_VERSION = 13,
    MAX_VERSION = 13,
    MAX_RECORDS = 1 << 17, /* of a batch; these two limits are those of records/batch.py */
    MAX_RECORDS_PER_BYTE = 4,
    MAX_PARTITION_HOLDS = 32, /* of one request */
};

typedef struct {
    Reader reader;
    int version;
    bool flexible;
    int32_t correlation_id;
    struct iovec identity; /* the bytes from the client id to the transactional id */
    struct iovec transactional_id;
    bool has_response; /* acks is not 0 */
    int64_t allowance;
    bool lacks_grant;
    ProduceBatch unpermitted; /* the batch that lacks nothing but a permit, if there is one */
    bool lacks_partition;
    PartitionRequest lacking;
} ProduceRequest;

/* Reads up to the topics. Returns false unless it is a produce request. */
static bool read_request_header(ProduceRequest *request) {
    Reader *reader = &request->reader;
    int16_t api_key = read_i16(reader);
    request->version = read_i16(reader);
    if (api_key != API_PRODUCE || request->version < MIN_VERSION || request->version > MAX_VERSION) {
        return false;
    }
    request->flexible = request->version >= FLEXIBLE_VERSION;
    request->correlation_id = read_i32(reader);
    const uint8_t *identity = reader->at;
    int16_t client_id_size = read_i16(reader);
    read_bytes(reader, MAX_OF(client_id_size, 0));
    read_no_tags(reader, request->flexible);
    const uint8_t *transactional_id = reader->at;
    int64_t size = read_string_length(reader, request->flexible);
    bool is_overlong_null = request->flexible && size < 0 && reader->at - transactional_id != 1;
    if (size < -1 || is_overlong_null) {
        return false;
    }
    size = MAX_OF(size, 0);
    request->transactional_id = part_of(read_bytes(reader, size), (size_t)size);
    request->identity = part_of(identity, (size_t)(reader->at - identity));
    int16_t acks = read_i16(reader);
    read_i32(reader); /* timeout */
    request->has_response = acks != 0;
    return !reader->failed && -1 <= acks && acks <= 1;
}

static bool has_ordinary_header(const uint8_t *batch, int64_t size) {
    int64_t count = batch_offset_count(batch);
    return batch_base_offset(batch) == 0 && batch_size(batch) == size && batch[BATCH_MAGIC] == CURRENT_MAGIC
           && (uint16_t)(batch_attributes(batch) & ~ATTRIBUTE_TRANSACTIONAL) <= LAST_COMPRESSION_CODEC && count > 0
           && count <= MAX_RECORDS && count <= MAX_RECORDS_PER_BYTE * size && batch_record_count(batch) == count;
}

static bool begins_transaction(const Partition *partition, const uint8_t *batch) {
    return batch_is_transactional(batch) && !producers_in_transaction(partition->producers, batch);
}

static bool continues_producer(const ProduceRequest *request, const Partition *partition, const uint8_t *batch) {
    if (batch_is_transactional(batch) && !request->transactional_id.iov_len) {
        return false;
    }
    return batch_producer_id(batch) < 0
           || (batch_base_sequence(batch) >= 0 && producers_is_next(partition->producers, batch));
}

static int64_t wall_ms(const FastPath *fp) {
    return fp->limits.wall_ms + (int64_t)((fp->now - fp->started_at) * 1000);
}

static bool is_admitted(const FastPath *fp, const BatchLimits *admission, const uint8_t *batch) {
    if (admission->sets_append_time) { /* the producer's timestamps do not matter */
        return batch_size(batch) <= admission->max_batch_bytes && batch_has_valid_crc(batch)
               && (!admission->requires_keys || batch_has_keys(batch, 0, fp->limits.decompress));
    }
    int64_t now_ms = wall_ms(fp);
    int64_t oldest_ms = now_ms - admission->max_age_ms;
    int64_t base_ms = batch_base_timestamp(batch);
    int64_t max_ms = batch_max_timestamp(batch);
    return batch_size(batch) <= admission->max_batch_bytes && max_ms >= 0 && oldest_ms <= base_ms && base_ms <= max_ms
           && max_ms - now_ms <= admission->max_ahead_ms && batch_has_valid_crc(batch)
           && (!admission->requires_keys || batch_has_keys(batch, oldest_ms, fp->limits.decompress));
}

static bool read_partition(FastPath *fp, ProduceRequest *request, const TopicGrant *grant) {
    Reader *reader = &request->reader;
    int32_t index = read_i32(reader);
    int64_t size = read_length(reader, request->flexible);
    const uint8_t *batch = read_bytes(reader, size);
    read_no_tags(reader, request->flexible);
    int64_t group = reader->failed ? -1 : granted_group(grant, index);
    Partition *partition = partition_find(fp, group);
    if (!partition || !partition->is_attached) {
        request->lacks_partition = group >= 0;
        request->lacking = (PartitionRequest){group, 0};
        return false;
    }
    if (!partition->is_leader || partition->request_number == fp->request_number) {
        return false;
    }
    partition->request_number = fp->request_number;
    request->allowance -= size;
    if (size < BATCH_HEADER_SIZE || request->allowance < 0 || !has_ordinary_header(batch, size)
        || !continues_producer(request, partition, batch) || !is_admitted(fp, &partition->admission, batch)) {
        return false;
    }
    ProduceBatch valid = {partition, index, (uint8_t *)batch, (size_t)size};
    if (begins_transaction(partition, batch)
        && !transactions_may_begin(fp, partition, request->transactional_id, batch)) {
        request->unpermitted = valid;
        return false;
    }
    if (size > partition->capacity) {
        request->lacks_partition = true;
        request->lacking = (PartitionRequest){group, size};
        return false;
    }
    VECTOR_PUSH(fp->produce_batches, valid);
    return true;
}

static bool read_topic(FastPath *fp, ProduceRequest *request, PyObject *grants) {
    Reader *reader = &request->reader;
    bool by_id = request->version >= TOPIC_ID_VERSION;
    int64_t name_size = by_id ? TOPIC_ID_SIZE : read_string_length(reader, request->flexible);
    ProduceTopic topic = {.name = part_of(read_bytes(reader, name_size), (size_t)name_size)};
    topic.batch_count = read_length(reader, request->flexible);
    if (reader->failed || name_size < 1 || topic.batch_count < 1) {
        return false;
    }
    TopicGrant grant;
    if (!find_grant(grants, topic.name, by_id, &grant)) {
        request->lacks_grant = true;
        return false;
    }
    for (int64_t i = 0; i < topic.batch_count; i++) {
        if (!read_partition(fp, request, &grant)) {
            return false;
        }
    }
    read_no_tags(reader, request->flexible);
    VECTOR_PUSH(fp->produce_topics, topic);
    return true;
}

/* Fills `produce_topics` and `produce_batches`. Returns false unless every batch can be accepted. */
static bool read_topics(FastPath *fp, ProduceRequest *request, PyObject *grants) {
    fp->request_number++;
    fp->produce_topics.count = 0;
    fp->produce_batches.count = 0;
    int64_t count = read_length(&request->reader, request->flexible);
    for (int64_t i = 0; i < count; i++) {
        if (!read_topic(fp, request, grants)) {
            return false;
        }
    }
    read_no_tags(&request->reader, request->flexible);
    return count > 0 && is_read_completely(&request->reader) && !PyErr_Occurred();
}

static void set_append_time(uint8_t *batch, int64_t now_ms) {
    store_i16(batch + BATCH_ATTRIBUTES, batch_attributes(batch) | ATTRIBUTE_LOG_APPEND_TIME);
    store_i64(batch + BATCH_MAX_TIMESTAMP, now_ms);
    store_i32(batch + BATCH_CRC, crc32c(0, batch + BATCH_ATTRIBUTES, (size_t)batch_size(batch) - BATCH_ATTRIBUTES));
}

/* Gives the batch its offsets where it lies in the receive buffer. */
static void accept_batch(FastPath *fp, const ProduceBatch *accepted) {
    Partition *partition = accepted->partition;
    uint8_t *batch = accepted->batch;
    partition_stamp(partition, batch);
    if (partition->admission.sets_append_time) {
        set_append_time(batch, wall_ms(fp));
    }
    if (begins_transaction(partition, batch)) {
        transactions_begin(fp, partition, batch);
    }
    partition_record_producer(fp, partition, batch);
    partition->unreported.produced_batches++;
    partition->unreported.produced_records += batch_offset_count(batch);
    partition->unreported.produced_bytes += (int64_t)accepted->size;
    partition_accept(fp, partition, part_of(batch, accepted->size), batch_end_offset(batch));
}

static void await_commit(FastPath *fp, Connection *connection, const ProduceBatch *accepted,
                         const ProduceRequest *request) {
    if (!connection->waiting.count) {
        VECTOR_PUSH(fp->with_pending_acks, connection);
    }
    WaitingBatch waiting = {
        .partition = accepted->partition,
        .end_offset = batch_end_offset(accepted->batch),
        .received_at = fp->now,
        .has_response = request->has_response,
        .version = request->version,
    };
    memcpy(waiting.header, accepted->batch, BATCH_HEADER_SIZE);
    VECTOR_PUSH(connection->waiting, waiting);
    accepted->partition->pending_acks++;
    connection->uncommitted += (int64_t)accepted->size;
    fp->uncommitted += (int64_t)accepted->size;
}

static void write_partition_response(Buffer *out, const ProduceRequest *request, const ProduceBatch *accepted) {
    write_i32(out, accepted->index);
    write_i16(out, 0); /* error code */
    write_i64(out, batch_base_offset(accepted->batch));
    write_i64(out, accepted->partition->admission.sets_append_time ? batch_max_timestamp(accepted->batch) : -1);
    write_i64(out, accepted->partition->segment.log_start);
    if (request->version >= RECORD_ERRORS_VERSION) {
        write_length(out, 0, request->flexible);         /* record errors */
        write_string_length(out, -1, request->flexible); /* error message */
    }
    write_no_tags(out, request->flexible);
}

/* Returns the size of the response, with its length. */
static size_t write_response(Buffer *out, const FastPath *fp, const ProduceRequest *request) {
    size_t start = out->size;
    buffer_extend(out, FRAME_LENGTH_SIZE);
    write_i32(out, request->correlation_id);
    write_no_tags(out, request->flexible);
    write_length(out, (int64_t)fp->produce_topics.count, request->flexible);
    const ProduceBatch *accepted = fp->produce_batches.items;
    for (size_t i = 0; i < fp->produce_topics.count; i++) {
        ProduceTopic topic = fp->produce_topics.items[i];
        if (request->version < TOPIC_ID_VERSION) {
            write_string_length(out, (int64_t)topic.name.iov_len, request->flexible);
        }
        write_bytes(out, topic.name.iov_base, topic.name.iov_len);
        write_length(out, topic.batch_count, request->flexible);
        for (int64_t left = topic.batch_count; left; left--) {
            write_partition_response(out, request, accepted++);
        }
        write_no_tags(out, request->flexible);
    }
    write_i32(out, 0); /* throttle time */
    write_no_tags(out, request->flexible);
    store_i32(out->data + start, (int64_t)(out->size - start - FRAME_LENGTH_SIZE));
    return out->size - start;
}

static void queue_response(FastPath *fp, Connection *connection, const ProduceRequest *request) {
    size_t response_size = write_response(&connection->responses, fp, request);
    connection->waiting.items[connection->waiting.count - 1].response_size = response_size;
    connection->pending_requests++;
}

static void hold_for_permit(FastPath *fp, Connection *connection, const ProduceRequest *request) {
    PermitRequest wanted = {
        .name = new_bytes(request->transactional_id.iov_base, request->transactional_id.iov_len),
        .producer_id = batch_producer_id(request->unpermitted.batch),
        .epoch = batch_producer_epoch(request->unpermitted.batch),
        .group = request->unpermitted.partition->segment.group,
        .version = request->version,
    };
    connection->hold = HELD;
    leave_to_python(fp, LEFTOVER_PERMIT, connection, pack_PermitRequest(wanted));
}

/* If the request still lacks the same after a hold, Python cannot provide that. */
static void hold_for_partition(FastPath *fp, Connection *connection, PartitionRequest lacking) {
    bool is_same = lacking.group == connection->held_for.group && lacking.size == connection->held_for.size;
    if (connection->partition_holds && (is_same || connection->partition_holds >= MAX_PARTITION_HOLDS)) {
        return;
    }
    connection->partition_holds++;
    connection->held_for = lacking;
    connection->hold = HELD;
    leave_to_python(fp, LEFTOVER_PARTITION, connection, pack_PartitionRequest(lacking));
}

/* Batches with acks=0 stay listed behind a response that cannot be sent. */
static bool has_too_many_pending(const Connection *connection) {
    return connection->pending_requests >= MAX_PENDING_REQUESTS
           || (!connection->is_writable && connection->committed_batches >= MAX_PENDING_REQUESTS);
}

/* Rule 2 of replicas/commit_budget.py. */
static bool is_within_budget(const FastPath *fp, const Connection *connection, int64_t size) {
    bool is_alone = !fp->uncommitted && fp->limits.max_uncommitted > 0 && size <= fp->limits.usual_request_bytes;
    return is_alone || size <= connection->credit || connection->uncommitted + size <= fp->limits.light_bytes
           || fp->uncommitted + size <= fp->limits.max_uncommitted;
}

static void hold_for_budget(FastPath *fp, Connection *connection, int64_t size) {
    connection->awaits_budget = true;
    connection->credit = 0;
    fp->limits.max_uncommitted = 0; /* later requests queue behind this one */
    leave_to_python(fp, LEFTOVER_BUDGET, connection, PyLong_FromLongLong(size));
}

bool produce_take_request(FastPath *fp, Connection *connection, Reader reader) {
    ProduceRequest request = {.reader = reader, .allowance = connection->allowance};
    if (has_too_many_pending(connection) || !read_request_header(&request)) {
        return false;
    }
    int64_t size = reader.end - reader.at;
    if (!is_within_budget(fp, connection, size)) {
        hold_for_budget(fp, connection, size);
        return false;
    }
    request.lacks_grant = !bytes_equal(connection->identity, request.identity.iov_base, request.identity.iov_len);
    if (request.lacks_grant || !read_topics(fp, &request, connection->grants)) {
        if (request.lacks_grant) {
            assert(!connection->ungranted_identity);
            connection->ungranted_identity = new_bytes(request.identity.iov_base, request.identity.iov_len);
        } else if (request.unpermitted.batch && connection->hold == NOT_HELD) {
            hold_for_permit(fp, connection, &request);
        } else if (request.lacks_partition && !PyErr_Occurred()) {
            hold_for_partition(fp, connection, request.lacking);
        }
        return false;
    }
    connection->hold = NOT_HELD;
    connection->partition_holds = 0;
    connection->credit = MAX_OF(0, connection->credit - size);
    for (size_t i = 0; i < fp->produce_batches.count; i++) {
        accept_batch(fp, &fp->produce_batches.items[i]);
        await_commit(fp, connection, &fp->produce_batches.items[i], &request);
    }
    if (request.has_response) {
        queue_response(fp, connection, &request);
    } else {
        histogram_observe(&fp->produce_times, 0);
    }
    connection->allowance = request.allowance;
    connection->produces++;
    return true;
}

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
    for (size_t i = 0; i < connection->committed_batches; i++) {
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
