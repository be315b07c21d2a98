/* Raft's Append and AppendReply within a term. `nebula/raft/codec.py` has the format of the messages, and
   `nebula/broker/network/peers.py` that of the frames. */
#include "fast_path.h"

enum {
    FRAME_RAFT = 'R',
    FRAME_BEAT = 'B'
};
enum {
    MESSAGE_APPEND = 4,
    MESSAGE_REPLY = 5
};

/* Byte positions in a message. The header is followed by 64-bit fields. */
enum {
    MESSAGE_KIND = 0,
    MESSAGE_GROUP = 1,
    MESSAGE_TERM = 5,
    MESSAGE_HEADER_SIZE = 13
};

enum {
    APPEND_PREVIOUS_TERM,
    APPEND_PREVIOUS_OFFSET,
    APPEND_COMMIT_TERM,
    APPEND_COMMIT_OFFSET,
    APPEND_END_TERM,
    APPEND_END_OFFSET,
    APPEND_ROUND,
    APPEND_FIELDS,
};

enum {
    REPLY_MATCH_TERM,
    REPLY_MATCH_OFFSET,
    REPLY_ROUND,
    REPLY_FIELDS
};

static_assert(FRAME_LENGTH_SIZE + MESSAGE_HEADER_SIZE + 8 * APPEND_FIELDS <= RAFT_HEADER_CAPACITY, "raft_header");

static void read_fields(Reader *reader, int64_t *fields, size_t count) {
    for (size_t i = 0; i < count; i++) {
        fields[i] = read_i64(reader);
    }
}

int64_t end_of_batches(const Partition *partition, const uint8_t *batches, int64_t size) {
    int64_t offset = partition->segment.end_offset;
    for (int64_t at = 0; at < size; at += batch_size(batches + at)) {
        const uint8_t *batch = batches + at;
        if (!batch_continues_log(batch, size - at, offset, partition->segment.term)
            || (batch_is_control(batch) && !batch_is_transaction_marker(batch))) {
            return -1;
        }
        offset = batch_end_offset(batch);
    }
    return offset;
}

/* Writes an append whose batches continue the log, from where it arrived. */
static bool take_append(FastPath *fp, Partition *partition, Reader body) {
    int64_t fields[APPEND_FIELDS];
    read_fields(&body, fields, APPEND_FIELDS);
    int64_t term = partition->segment.term;
    int64_t size = body.end - body.at;
    if (body.failed || !size || size > partition->capacity || fields[APPEND_PREVIOUS_TERM] != term
        || fields[APPEND_PREVIOUS_OFFSET] != partition->segment.end_offset || fields[APPEND_END_TERM] != term) {
        return false;
    }
    int64_t end_offset = end_of_batches(partition, body.at, size);
    if (end_offset < 0 || end_offset != fields[APPEND_END_OFFSET]) {
        return false;
    }
    partition_join_turn(fp, partition);
    struct iovec batches = part_of(body.at, (size_t)size);
    if (!partition_write(fp, partition, &batches, 1)) {
        return false;
    }
    for (int64_t at = 0; at < size; at += batch_size(body.at + at)) {
        partition_record_producer(fp, partition, body.at + at);
    }
    partition_accept(fp, partition, batches, end_offset);
    partition->round = MAX_OF(partition->round, fields[APPEND_ROUND]);
    if (fields[APPEND_COMMIT_TERM] == term) {
        partition_commit(fp, partition, MIN_OF(fields[APPEND_COMMIT_OFFSET], end_offset));
    }
    return true;
}

static bool take_reply(FastPath *fp, Partition *partition, Peer *peer, Reader body) {
    int64_t fields[REPLY_FIELDS];
    read_fields(&body, fields, REPLY_FIELDS);
    int64_t match = fields[REPLY_MATCH_OFFSET];
    if (!is_read_completely(&body) || fields[REPLY_MATCH_TERM] != partition->segment.term || peer->state.outbound < 0
        || match < peer->state.match || match > partition->segment.end_offset) {
        return false;
    }
    peer->state.match = match;
    peer->state.round = MAX_OF(peer->state.round, fields[REPLY_ROUND]);
    peer->has_replied = true;
    partition_mark_changed(fp, partition);
    partition_commit_quorum(fp, partition);
    return true;
}

static Peer *find_peer(Partition *partition, int64_t sender) {
    for (int i = 0; i < partition->peer_count; i++) {
        if (partition->peers[i].state.sender == sender) {
            return &partition->peers[i];
        }
    }
    return NULL;
}

/* Returns false if the message is for Python. */
static bool take_message(FastPath *fp, int64_t sender, const uint8_t *message, size_t size) {
    Partition *partition = size >= MESSAGE_HEADER_SIZE ? partition_find(fp, load_u32(message + MESSAGE_GROUP)) : NULL;
    Peer *peer = partition && partition->is_attached ? find_peer(partition, sender) : NULL;
    if (!peer) {
        return false;
    }
    bool is_this_term = load_i64(message + MESSAGE_TERM) == partition->segment.term;
    Reader body = reader_of(message + MESSAGE_HEADER_SIZE, size - MESSAGE_HEADER_SIZE);
    if (!partition
             ->is_leader) { /* a follower's log takes no append after a missing one, so the order holds by itself */
        return is_this_term && message[MESSAGE_KIND] == MESSAGE_APPEND && take_append(fp, partition, body);
    }
    if (is_this_term && message[MESSAGE_KIND] == MESSAGE_REPLY && peer->deferred_in != fp->wait_number
        && take_reply(fp, partition, peer, body)) {
        return true;
    }
    peer->deferred_in = fp->wait_number;
    return false;
}

/* The messages that are not handled here go to Python, as a frame again. */
void replication_take_frame(FastPath *fp, Connection *connection, const uint8_t *frame, size_t size) {
    if (!connection->heard_at) {
        VECTOR_PUSH(fp->heard, connection);
    }
    connection->heard_at = MAX_OF(fp->now, 1e-9);
    if (size == 1 && frame[0] == FRAME_BEAT) {
        return;
    }
    Parts *deferred = &fp->deferred_messages;
    deferred->count = 0;
    VECTOR_PUSH(*deferred, part_of(frame, 1));
    size_t at = 1;
    while (frame[0] == FRAME_RAFT && size - at >= FRAME_LENGTH_SIZE) {
        size_t length = load_u32(frame + at);
        if (length > size - at - FRAME_LENGTH_SIZE) {
            break;
        }
        if (has_failed(fp) || !take_message(fp, connection->sender, frame + at + FRAME_LENGTH_SIZE, length)) {
            VECTOR_PUSH(*deferred, part_of(frame + at, FRAME_LENGTH_SIZE + length));
        }
        at += FRAME_LENGTH_SIZE + length;
    }
    if (at < size || frame[0] != FRAME_RAFT) {
        VECTOR_PUSH(*deferred, part_of(frame + at, size - at));
    }
    if (deferred->count > 1) {
        leave_to_python(fp, LEFTOVER_FRAME, connection, join_parts(deferred->items, deferred->count, 0));
    }
}

/* Encodes a message that `payload_size` bytes follow. It is valid until the partition's next message. */
static struct iovec encode_message(Partition *partition, int kind, const int64_t *fields, size_t count,
                                   size_t payload_size) {
    uint8_t *message = partition->raft_header + FRAME_LENGTH_SIZE;
    size_t size = MESSAGE_HEADER_SIZE + count * sizeof *fields;
    store_i32(partition->raft_header, (int64_t)(size + payload_size));
    message[MESSAGE_KIND] = (uint8_t)kind;
    store_i32(message + MESSAGE_GROUP, partition->segment.group);
    store_i64(message + MESSAGE_TERM, partition->segment.term);
    for (size_t i = 0; i < count; i++) {
        store_i64(message + MESSAGE_HEADER_SIZE + i * sizeof *fields, fields[i]);
    }
    return part_of(partition->raft_header, FRAME_LENGTH_SIZE + size);
}

static void queue_parts(FastPath *fp, const Peer *peer, const struct iovec *parts, size_t count) {
    Connection *connection = connection_find(fp, peer->state.outbound);
    if (!connection) {
        return; /* Python sends to this peer */
    }
    assert(connection->kind == OUTBOUND_PEER); /* invariant 6 */
    if (!connection->outgoing.count) {
        VECTOR_PUSH(fp->sending, connection);
        VECTOR_PUSH(connection->outgoing, part_of(connection->frame_header, sizeof connection->frame_header));
    }
    for (size_t i = 0; i < count; i++) {
        VECTOR_PUSH(connection->outgoing, parts[i]);
    }
}

void replication_queue_append(FastPath *fp, Partition *partition) {
    int64_t fields[APPEND_FIELDS] = {
        [APPEND_PREVIOUS_TERM] = partition->segment.term,
        [APPEND_PREVIOUS_OFFSET] = partition->segment.end_offset,
        [APPEND_COMMIT_TERM] = partition->segment.term,
        [APPEND_COMMIT_OFFSET] = partition->commit,
        [APPEND_END_TERM] = partition->segment.term,
        [APPEND_END_OFFSET] = partition->next_offset,
        [APPEND_ROUND] = partition->round,
    };
    struct iovec header = encode_message(partition, MESSAGE_APPEND, fields, APPEND_FIELDS, partition->turn_bytes);
    for (int i = 0; i < partition->peer_count; i++) {
        queue_parts(fp, &partition->peers[i], &header, 1);
        queue_parts(fp, &partition->peers[i], partition->batches.items, partition->batches.count);
    }
}

void replication_queue_reply(FastPath *fp, Partition *partition) {
    int64_t fields[REPLY_FIELDS] = {
        [REPLY_MATCH_TERM] = partition->segment.term,
        [REPLY_MATCH_OFFSET] = partition->persisted,
        [REPLY_ROUND] = partition->round,
    };
    struct iovec reply = encode_message(partition, MESSAGE_REPLY, fields, REPLY_FIELDS, 0);
    queue_parts(fp, &partition->peers[0], &reply, 1);
}

void replication_flush(FastPath *fp) {
    for (size_t i = 0; i < fp->sending.count; i++) {
        Connection *connection = fp->sending.items[i];
        Parts *outgoing = &connection->outgoing;
        size_t size = total_size(outgoing->items, outgoing->count);
        store_i32(connection->frame_header, (int64_t)size - FRAME_LENGTH_SIZE);
        connection->frame_header[FRAME_LENGTH_SIZE] = FRAME_RAFT;
        if (!has_failed(fp)) {
            connection_send(fp, connection, outgoing->items, outgoing->count);
        }
        outgoing->count = 0;
    }
    fp->sending.count = 0;
}

void replication_forget_outbound(FastPath *fp, int64_t fd) {
    for (size_t slot = 0; slot < PARTITION_SLOTS; slot++) {
        for (Partition *partition = fp->slots[slot]; partition; partition = partition->next) {
            for (int i = 0; i < partition->peer_count; i++) {
                PeerState *peer = &partition->peers[i].state;
                peer->outbound = peer->outbound == fd ? -1 : peer->outbound;
            }
        }
    }
}
