/* Produce requests whose batches are valid and for attached leaders.

   A large request is accepted in *pieces* of whole batches, so that it fills neither a turn nor the commit budget. It
   stays in the buffer until its last piece. After each piece, the connection has the response for the batches so far.
   So Python can take over at any time: it handles the other batches, and joins the responses
   (`broker/kafka/divided_requests.py`). */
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
    MAX_BATCH_BYTES = 4 << 20, /* a larger one would make a turn too long */
    MAX_PARTITION_HOLDS = 32,  /* of one piece */
};

/* Some of a request's batches: the range of `produce_batches` from `first` to `end`. */
typedef struct {
    size_t first;
    size_t end;
    int64_t size; /* in the commit budget */
} Piece;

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

/* Finds the batch's partition. Returns false unless the batch can be accepted now. */
static bool check_batch(FastPath *fp, ProduceRequest *request, ProduceBatch *checked) {
    const uint8_t *batch = checked->batch;
    int64_t size = (int64_t)checked->size;
    Partition *partition = checked->partition = partition_find(fp, checked->group);
    if (!partition || !partition->is_attached) {
        request->lacks_partition = true;
        request->lacking = (PartitionRequest){checked->group, 0};
        return false;
    }
    if (!partition->is_leader || partition->request_number == fp->request_number) {
        return false;
    }
    partition->request_number = fp->request_number;
    request->allowance -= size;
    if (request->allowance < 0 || !has_ordinary_header(batch, size) || !continues_producer(request, partition, batch)
        || !is_admitted(fp, &partition->admission, batch)) {
        return false;
    }
    if (begins_transaction(partition, batch)
        && !transactions_may_begin(fp, partition, request->transactional_id, batch)) {
        request->unpermitted = *checked;
        return false;
    }
    if (size > partition->capacity) {
        request->lacks_partition = true;
        request->lacking = (PartitionRequest){checked->group, size};
        return false;
    }
    return true;
}

static bool read_partition(FastPath *fp, ProduceRequest *request, const TopicGrant *grant) {
    Reader *reader = &request->reader;
    int32_t index = read_i32(reader);
    int64_t size = read_length(reader, request->flexible);
    const uint8_t *batch = read_bytes(reader, size);
    read_no_tags(reader, request->flexible);
    int64_t group = reader->failed ? -1 : granted_group(grant, index);
    if (group < 0 || size < BATCH_HEADER_SIZE || size > MAX_BATCH_BYTES) {
        return false;
    }
    VECTOR_PUSH(fp->produce_batches,
                (ProduceBatch){.group = group, .index = index, .batch = (uint8_t *)batch, .size = (size_t)size});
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

/* Fills `produce_topics` and `produce_batches`. Returns false unless the request is well formed, and has grants. */
static bool read_topics(FastPath *fp, ProduceRequest *request, PyObject *grants) {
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

static void write_partition_response(Buffer *out, const ProduceRequest *request, int32_t index,
                                     const WaitingBatch *accepted) {
    bool has_append_time = batch_attributes(accepted->header) & ATTRIBUTE_LOG_APPEND_TIME;
    write_i32(out, index);
    write_i16(out, 0); /* error code */
    write_i64(out, batch_base_offset(accepted->header));
    write_i64(out, has_append_time ? batch_max_timestamp(accepted->header) : -1);
    write_i64(out, accepted->partition->segment.log_start);
    if (request->version >= RECORD_ERRORS_VERSION) {
        write_length(out, 0, request->flexible);         /* record errors */
        write_string_length(out, -1, request->flexible); /* error message */
    }
    write_no_tags(out, request->flexible);
}

/* Writes the response for the request's first `count` batches, which are `accepted`. Returns its size. */
static size_t write_response(Buffer *out, const FastPath *fp, const ProduceRequest *request,
                             const WaitingBatch *accepted, size_t count) {
    size_t start = out->size;
    size_t topic_count = 0;
    for (size_t done = 0; done < count; topic_count++) {
        done += (size_t)fp->produce_topics.items[topic_count].batch_count;
    }
    buffer_extend(out, FRAME_LENGTH_SIZE);
    write_i32(out, request->correlation_id);
    write_no_tags(out, request->flexible);
    write_length(out, (int64_t)topic_count, request->flexible);
    for (size_t i = 0, done = 0; i < topic_count; i++) {
        ProduceTopic topic = fp->produce_topics.items[i];
        size_t end = MIN_OF(count, done + (size_t)topic.batch_count);
        if (request->version < TOPIC_ID_VERSION) {
            write_string_length(out, (int64_t)topic.name.iov_len, request->flexible);
        }
        write_bytes(out, topic.name.iov_base, topic.name.iov_len);
        write_length(out, (int64_t)(end - done), request->flexible);
        for (; done < end; done++) {
            write_partition_response(out, request, fp->produce_batches.items[done].index, &accepted[done]);
        }
        write_no_tags(out, request->flexible);
    }
    write_i32(out, 0); /* throttle time */
    write_no_tags(out, request->flexible);
    store_i32(out->data + start, (int64_t)(out->size - start - FRAME_LENGTH_SIZE));
    return out->size - start;
}

/* Replaces the response for the earlier pieces by one that includes this piece. */
static void queue_response(FastPath *fp, Connection *connection, const ProduceRequest *request, Piece piece) {
    WaitingBatch *accepted = connection->waiting.items + connection->waiting.count - piece.end;
    if (piece.first) {
        connection->responses.size -= accepted[piece.first - 1].response_size;
        accepted[piece.first - 1].response_size = 0;
    }
    accepted[piece.end - 1].response_size = write_response(&connection->responses, fp, request, accepted, piece.end);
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
    bool is_alone = !fp->uncommitted && fp->limits.max_uncommitted > 0;
    return is_alone || size <= connection->credit || connection->uncommitted + size <= fp->limits.light_bytes
           || fp->uncommitted + size <= fp->limits.max_uncommitted;
}

static void hold_for_budget(FastPath *fp, Connection *connection, int64_t size) {
    connection->awaits_budget = true;
    connection->credit = 0;
    fp->limits.max_uncommitted = 0; /* later requests queue behind this one */
    leave_to_python(fp, LEFTOVER_BUDGET, connection, PyLong_FromLongLong(size));
}

/* The rest of a request of `size` bytes, or as much of it as fits into a piece; at least one batch. */
static Piece choose_piece(const FastPath *fp, size_t first, int64_t size) {
    const ProduceBatch *batches = fp->produce_batches.items;
    size_t count = fp->produce_batches.count;
    if (!first && size <= fp->limits.max_request_bytes) {
        return (Piece){0, count, size};
    }
    int64_t max_size = MIN_OF(fp->limits.piece_bytes, MAX_TURN_BYTES);
    Piece piece = {first, first + 1, (int64_t)batches[first].size};
    while (piece.end < count && piece.size + (int64_t)batches[piece.end].size <= max_size) {
        piece.size += (int64_t)batches[piece.end++].size;
    }
    return piece;
}

/* Returns false unless every batch of the piece can be accepted. The connection may be held then. */
static bool check_piece(FastPath *fp, Connection *connection, ProduceRequest *request, Piece piece) {
    fp->request_number++;
    for (size_t i = piece.first; i < piece.end; i++) {
        if (check_batch(fp, request, &fp->produce_batches.items[i])) {
            continue;
        }
        if (request->unpermitted.batch && connection->hold == NOT_HELD) {
            hold_for_permit(fp, connection, request);
        } else if (request->lacks_partition && !PyErr_Occurred()) {
            hold_for_partition(fp, connection, request->lacking);
        }
        return false;
    }
    return !PyErr_Occurred();
}

/* Successive samples have different batches, because any partition of a request may be the slow one. */
static void report_sample(FastPath *fp, Connection *connection, Piece piece) {
    const ProduceBatch *timed = &fp->produce_batches.items[piece.first + fp->samples++ % (piece.end - piece.first)];
    CommitSample sample = {timed->group, timed->partition->segment.term, batch_end_offset(timed->batch)};
    connection->wants_sample = false;
    leave_to_python(fp, LEFTOVER_SAMPLE, connection, pack_CommitSample(sample));
}

static void accept_piece(FastPath *fp, Connection *connection, const ProduceRequest *request, Piece piece) {
    connection->hold = NOT_HELD;
    connection->partition_holds = 0;
    connection->credit = MAX_OF(0, connection->credit - piece.size);
    connection->allowance = request->allowance;
    for (size_t i = piece.first; i < piece.end; i++) {
        accept_batch(fp, &fp->produce_batches.items[i]);
        await_commit(fp, connection, &fp->produce_batches.items[i], request);
    }
    if (request->has_response) {
        queue_response(fp, connection, request, piece);
    }
    if (connection->wants_sample) {
        report_sample(fp, connection, piece);
    }
}

/* Reads the request's structure. Returns false if Python has to handle it. */
static bool read_request(FastPath *fp, Connection *connection, ProduceRequest *request) {
    if (!read_request_header(request)) {
        return false;
    }
    request->lacks_grant = !bytes_equal(connection->identity, request->identity.iov_base, request->identity.iov_len);
    if (!request->lacks_grant && read_topics(fp, request, connection->grants)) {
        return true;
    }
    if (request->lacks_grant) {
        assert(!connection->ungranted_identity);
        connection->ungranted_identity = new_bytes(request->identity.iov_base, request->identity.iov_len);
    }
    return false;
}

bool produce_take_request(FastPath *fp, Connection *connection, Reader reader) {
    ProduceRequest request = {.reader = reader, .allowance = connection->allowance};
    if (connection->taken_batches && !connection->credit && fp->turn_bytes >= 2 * MAX_TURN_BYTES) {
        connection_continue_later(fp, connection);
        return false;
    }
    if ((!connection->taken_batches && has_too_many_pending(connection)) || !read_request(fp, connection, &request)) {
        return false;
    }
    Piece piece = choose_piece(fp, connection->taken_batches, reader.end - reader.at);
    if (!is_within_budget(fp, connection, piece.size)) {
        hold_for_budget(fp, connection, piece.size);
        return false;
    }
    if (!check_piece(fp, connection, &request, piece)) {
        return false;
    }
    accept_piece(fp, connection, &request, piece);
    if (piece.end < fp->produce_batches.count) {
        connection->taken_batches = piece.end;
        connection_continue_later(fp, connection);
        return false;
    }
    if (request.has_response) {
        connection->pending_requests++;
    } else {
        histogram_observe(&fp->produce_times, 0);
    }
    connection->taken_batches = 0;
    connection->produces++;
    return true;
}
