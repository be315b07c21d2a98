/* The limit: one of three nodes that do only what a durable, replicated log with consumers cannot leave out.
 *
 * usage: limit NODE PORT PARTITIONS MEMBERS RETENTION
 *   NODE       0, 1 or 2. It leads the partitions whose index modulo 3 is NODE.
 *   PORT       Clients connect to PORT + NODE, and the other nodes to PORT + 1000 + NODE.
 *   MEMBERS    A consumer group forms once, when it has so many members.
 *   RETENTION  The bytes that a partition keeps, or -1 for all. Its newest batches overwrite its oldest.
 *
 * A turn of the loop reads all input, verifies checksums, sends new batches to the followers, submits them to one
 * journal (journal.h), sends the responses that are due, and then writes each batch to its partition's file. There is
 * one topic. There are no elections, recovery, sequence numbers, segments, ACLs, errors or stored group offsets.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <sys/epoll.h>

#include "journal.h"

#define TOPIC "traffic"
enum {
    NODES = 3,
    MAX_CONNECTIONS = 1024,
    MAX_GROUPS = 64,
    MAX_MEMBERS = 64,
    READ_BYTES = 1 << 20
};
enum {
    BATCH_LENGTH = 8,
    BATCH_EPOCH = 12,
    BATCH_CRC = 17,
    BATCH_ATTRIBUTES = 21,
    BATCH_LAST_DELTA = 23
};
enum {
    PRODUCE = 0,
    FETCH = 1,
    LIST_OFFSETS = 2,
    METADATA = 3,
    OFFSET_COMMIT = 8,
    OFFSET_FETCH = 9
};
enum {
    FIND_COORDINATOR = 10,
    JOIN_GROUP = 11,
    HEARTBEAT = 12,
    SYNC_GROUP = 14,
    API_VERSIONS = 18,
    INIT_PRODUCER = 22
};
enum {
    PEER_BATCH,
    PEER_ACK
};

typedef struct Connection Connection;

/* A partition in a consumer's fetch session. */
typedef struct {
    Connection *consumer;
    int partition;
    bool is_listed;
    int64_t offset, max_bytes; /* The offset is -1 once the session has forgotten the partition. */
} Cursor;

/* A produce response waits for one commit for each of its partitions. The last of them has the response's size. */
typedef struct {
    int partition;
    int64_t end_offset;
    size_t response_size;
} PendingCommit;

struct Connection {
    int fd;
    bool is_peer;
    Buffer input, output;
    Buffer pending_commits, pending_responses;
    Cursor **cursors; /* By partition. */
    Buffer listed;    /* The cursors that may have records. */
    int32_t fetch_id;
    double fetch_deadline; /* Zero unless a fetch waits. */
};

typedef struct {
    int fd;
    int64_t end_offset, synced, replicated, commit;
    int64_t written; /* In bytes. A position in the file is a position in the log modulo `retention`. */
    Buffer unwritten;
    Buffer positions; /* For each offset from `first_offset`, where its batch begins. Only the leader has them. */
    int64_t first_offset;
    Buffer cursors;
} Partition;

/* A partition is synced up to `end_offset` once the journal is synced up to `journal_end`. */
typedef struct {
    int partition;
    int64_t end_offset, journal_end;
} PendingSync;

typedef struct {
    Connection *waiting;
    int32_t correlation_id;
    Buffer data; /* First its subscription, then its assignment. */
} Member;

typedef struct {
    String name;
    int joined;
    bool is_assigned;
    Member members[MAX_MEMBERS];
} Group;

static int self, base_port, partition_count, group_size, poller, connection_count;
static int64_t retention;
static Partition *partitions;
static Connection connections[MAX_CONNECTIONS], *peers[NODES];
static Group groups[MAX_GROUPS];
static Buffer journal_entries, appended, pending_syncs, peer_messages[NODES];

/* The log */

static void append(int index, const uint8_t *batch, size_t size) {
    Partition *partition = &partitions[index];
    uint32_t crc = crc32c(batch + BATCH_ATTRIBUTES, size - BATCH_ATTRIBUTES);
    require(crc == (uint32_t)load_int(batch + BATCH_CRC, 4), "checksum");
    int64_t records = load_int(batch + BATCH_LAST_DELTA, 4) + 1;
    int64_t position = partition->written + partition->unwritten.size;
    for (int64_t record = 0; index % NODES == self && record < records; record++) {
        put_bytes(&partition->positions, &position, sizeof position);
    }
    if (partition->unwritten.size == 0) {
        put_bytes(&appended, &index, sizeof index);
    }
    partition->end_offset += records;
    put_bytes(&partition->unwritten, batch, size);
    put_int(&journal_entries, 4, index);
    put_bytes(&journal_entries, batch, size);
}

static void list_cursor(Cursor *cursor) {
    if (!cursor->is_listed) {
        cursor->is_listed = true;
        put_bytes(&cursor->consumer->listed, &cursor, sizeof cursor);
    }
}

/* A record is committed when the leader and one follower have synced it. */
static void advance_commit(Partition *partition) {
    int64_t commit = partition->synced < partition->replicated ? partition->synced : partition->replicated;
    if (commit > partition->commit) {
        partition->commit = commit;
        FOR_EACH(Cursor *, cursor, partition->cursors) {
            list_cursor(*cursor);
        }
    }
}

static void submit_appended(void) {
    int64_t journal_end = submit_to_journal(&journal_entries);
    journal_entries.size = 0;
    FOR_EACH(int, index, appended) {
        PendingSync pending = {*index, partitions[*index].end_offset, journal_end};
        put_bytes(&pending_syncs, &pending, sizeof pending);
    }
}

static void complete_syncs(void) {
    size_t done = 0;
    FOR_EACH(PendingSync, pending, pending_syncs) {
        if (pending->journal_end > journal.synced) {
            break;
        }
        done += sizeof *pending;
        Partition *partition = &partitions[pending->partition];
        partition->synced = pending->end_offset;
        if (pending->partition % NODES == self) {
            advance_commit(partition);
        } else {
            Buffer *message = &peer_messages[pending->partition % NODES];
            put_int(message, 1, PEER_ACK);
            put_int(message, 4, pending->partition);
            put_int(message, 8, partition->synced);
        }
    }
    if (done) {
        consume(&pending_syncs, done);
    }
}

/* Reads or writes a range of a partition's log, which may wrap around the end of its file. */
static void transfer(const Partition *partition, bool is_write, uint8_t *data, int64_t size, int64_t start) {
    while (size > 0) {
        int64_t at = start % retention, part = size < retention - at ? size : retention - at;
        ssize_t done = is_write ? pwrite(partition->fd, data, part, at) : pread(partition->fd, data, part, at);
        require(done == part, "a partition's file");
        data += part, start += part, size -= part;
    }
}

static void write_partition_files(void) {
    FOR_EACH(int, index, appended) {
        Partition *partition = &partitions[*index];
        transfer(partition, true, partition->unwritten.data, partition->unwritten.size, partition->written);
        partition->written += partition->unwritten.size;
        partition->unwritten.size = 0;
        size_t half = partition->positions.size / sizeof(int64_t) / 2;
        if (half && ((int64_t *)partition->positions.data)[half] < partition->written - retention) {
            consume(&partition->positions, half * sizeof(int64_t));
            partition->first_offset += half;
        }
    }
    appended.size = 0;
}

static int64_t position_of(const Partition *partition, int64_t offset) {
    if (offset == partition->end_offset) {
        return partition->written + partition->unwritten.size;
    }
    int64_t index = offset - partition->first_offset;
    const int64_t *positions = (const int64_t *)partition->positions.data;
    require(index >= 0 && positions[index] >= partition->written - retention, "retention has overtaken a consumer");
    return positions[index];
}

/* Copies a partition's batches from the cursor up to the commit, with their length. */
static void put_records(Buffer *output, const Cursor *cursor) {
    const Partition *partition = &partitions[cursor->partition];
    int64_t start = position_of(partition, cursor->offset);
    int64_t end = position_of(partition, partition->commit);
    if (end - start > cursor->max_bytes) {
        end = start + cursor->max_bytes;
    }
    put_int(output, 4, end - start);
    if (start < partition->written) {
        ssize_t size = (end < partition->written ? end : partition->written) - start;
        transfer(partition, false, extend(output, size), size, start);
        start += size;
    }
    if (start < end) {
        put_bytes(output, partition->unwritten.data + (start - partition->written), end - start);
    }
}

static void handle_peer_message(Reader *reader, const uint8_t *end) {
    while (reader->at < end) {
        int kind = get_int(reader, 1);
        int index = get_int(reader, 4);
        if (kind == PEER_BATCH) {
            size_t size = BATCH_EPOCH + load_int(reader->at + BATCH_LENGTH, 4);
            append(index, reader->at, size);
            reader->at += size;
            continue;
        }
        int64_t synced = get_int(reader, 8);
        if (synced > partitions[index].replicated) {
            partitions[index].replicated = synced;
            advance_commit(&partitions[index]);
        }
    }
}

/* Produce (version 7) and Fetch (version 7) */

static void handle_produce(Connection *client, int32_t correlation_id, Reader *reader) {
    get_string(reader);      /* transactional_id */
    reader->at += 2 + 4 + 4; /* acks, timeout_ms, the number of topics */
    get_string(reader);
    int count = get_int(reader, 4);
    Buffer *response = &client->pending_responses;
    size_t start = begin_response(response, correlation_id);
    put_int(response, 4, 1);
    put_string(response, TOPIC);
    put_int(response, 4, count);
    while (count--) {
        int index = get_int(reader, 4);
        size_t size = get_int(reader, 4);
        uint8_t *batch = reader->at;
        reader->at += size;
        int64_t base_offset = partitions[index].end_offset;
        store_int(batch, 8, base_offset);
        store_int(batch + BATCH_EPOCH, 4, 0);
        append(index, batch, size);
        for (int node = 0; node < NODES; node++) {
            if (node != self) {
                put_int(&peer_messages[node], 1, PEER_BATCH);
                put_int(&peer_messages[node], 4, index);
                put_bytes(&peer_messages[node], batch, size);
            }
        }
        put_int(response, 4, index);
        put_int(response, 2, 0); /* error_code */
        put_int(response, 8, base_offset);
        put_int(response, 8, -1); /* log_append_time_ms */
        put_int(response, 8, 0);  /* log_start_offset */
        PendingCommit pending = {index, partitions[index].end_offset, 0};
        if (count == 0) {
            put_int(response, 4, 0); /* throttle_time_ms */
            end_response(response, start);
            pending.response_size = response->size - start;
        }
        put_bytes(&client->pending_commits, &pending, sizeof pending);
    }
}

static void respond_to_produces(Connection *client) {
    size_t commits = 0, bytes = 0;
    FOR_EACH(PendingCommit, pending, client->pending_commits) {
        if (partitions[pending->partition].commit < pending->end_offset) {
            break;
        }
        commits += sizeof *pending;
        bytes += pending->response_size;
    }
    if (commits) {
        put_bytes(&client->output, client->pending_responses.data, bytes);
        consume(&client->pending_responses, bytes);
        consume(&client->pending_commits, commits);
    }
}

static Cursor *cursor_of(Connection *consumer, int index) {
    if (consumer->cursors[index] == NULL) {
        Cursor *cursor = malloc(sizeof *cursor);
        *cursor = (Cursor){.consumer = consumer, .partition = index};
        consumer->cursors[index] = cursor;
        put_bytes(&partitions[index].cursors, &cursor, sizeof cursor);
    }
    return consumer->cursors[index];
}

static void handle_fetch(Connection *consumer, int32_t correlation_id, Reader *reader) {
    reader->at += 4; /* replica_id */
    consumer->fetch_deadline = now() + get_int(reader, 4) / 1e3;
    consumer->fetch_id = correlation_id;
    reader->at += 4 + 4 + 1 + 4; /* min_bytes, max_bytes, isolation_level, session_id */
    bool is_incremental = get_int(reader, 4) > 0;
    if (consumer->cursors == NULL) {
        consumer->cursors = calloc(partition_count, sizeof(Cursor *));
    }
    for (int index = 0; !is_incremental && index < partition_count; index++) {
        if (consumer->cursors[index] != NULL) {
            consumer->cursors[index]->offset = -1;
        }
    }
    for (int topics = get_int(reader, 4); topics > 0; topics--) {
        get_string(reader);
        for (int count = get_int(reader, 4); count > 0; count--) {
            Cursor *cursor = cursor_of(consumer, get_int(reader, 4));
            cursor->offset = get_int(reader, 8);
            reader->at += 8; /* log_start_offset */
            cursor->max_bytes = get_int(reader, 4);
            list_cursor(cursor);
        }
    }
    for (int forgotten = get_int(reader, 4); forgotten > 0; forgotten--) {
        get_string(reader);
        for (int count = get_int(reader, 4); count > 0; count--) {
            cursor_of(consumer, get_int(reader, 4))->offset = -1;
        }
    }
}

static void respond_to_fetch(Connection *consumer, double time) {
    size_t count = 0;
    FOR_EACH(Cursor *, each, consumer->listed) {
        Cursor *cursor = *each;
        cursor->is_listed = cursor->offset >= 0 && cursor->offset < partitions[cursor->partition].commit;
        if (cursor->is_listed) {
            ((Cursor **)consumer->listed.data)[count++] = cursor;
        }
    }
    consumer->listed.size = count * sizeof(Cursor *);
    if (count == 0 && time < consumer->fetch_deadline) {
        return;
    }
    Buffer *output = &consumer->output;
    size_t start = begin_response(output, consumer->fetch_id);
    put_int(output, 4 + 2, 0);        /* throttle_time_ms, error_code */
    put_int(output, 4, consumer->fd); /* session_id */
    put_int(output, 4, 1);
    put_string(output, TOPIC);
    put_int(output, 4, count);
    FOR_EACH(Cursor *, cursor, consumer->listed) {
        int64_t commit = partitions[(*cursor)->partition].commit;
        put_int(output, 4, (*cursor)->partition);
        put_int(output, 2, 0);      /* error_code */
        put_int(output, 8, commit); /* high_watermark */
        put_int(output, 8, commit); /* last_stable_offset */
        put_int(output, 8, 0);      /* log_start_offset */
        put_int(output, 4, -1);     /* aborted_transactions */
        put_records(output, *cursor);
    }
    end_response(output, start);
    consumer->fetch_deadline = 0;
}

/* Consumer groups (version 0). A member's ID is its index, and member 0 is the leader. */

static Group *group_named(String name) {
    Group *group = groups;
    while (group->name.text[0] && strcmp(group->name.text, name.text) != 0) {
        group++;
    }
    group->name = name;
    return group;
}

static void put_member_id(Buffer *output, int index) {
    String id;
    snprintf(id.text, sizeof id.text, "%d", index);
    put_string(output, id.text);
}

static void handle_join(Connection *client, int32_t correlation_id, Reader *reader) {
    Group *group = group_named(get_string(reader));
    reader->at += 4;    /* session_timeout_ms */
    get_string(reader); /* member_id */
    get_string(reader); /* protocol_type */
    reader->at += 4;    /* the number of protocols */
    String protocol = get_string(reader);
    require(group->joined < group_size, "a group has formed already");
    Member *joining = &group->members[group->joined++];
    *joining = (Member){.waiting = client, .correlation_id = correlation_id};
    get_sized(reader, &joining->data);
    for (int index = 0; group->joined == group_size && index < group_size; index++) {
        Member *member = &group->members[index];
        Buffer *output = &member->waiting->output;
        size_t start = begin_response(output, member->correlation_id);
        put_int(output, 2, 0); /* error_code */
        put_int(output, 4, 1); /* generation_id */
        put_string(output, protocol.text);
        put_member_id(output, 0);
        put_member_id(output, index);
        put_int(output, 4, index == 0 ? group_size : 0);
        for (int other = 0; index == 0 && other < group_size; other++) {
            put_member_id(output, other);
            put_sized(output, &group->members[other].data);
        }
        end_response(output, start);
        member->waiting = NULL;
    }
}

static void handle_sync(Connection *client, int32_t correlation_id, Reader *reader) {
    Group *group = group_named(get_string(reader));
    reader->at += 4; /* generation_id */
    Member *syncing = &group->members[atoi(get_string(reader).text)];
    syncing->waiting = client;
    syncing->correlation_id = correlation_id;
    for (int count = get_int(reader, 4); count > 0; count--) {
        int index = atoi(get_string(reader).text);
        get_sized(reader, &group->members[index].data);
        group->is_assigned = true;
    }
    for (Member *member = group->members; group->is_assigned && member < group->members + group_size; member++) {
        if (member->waiting != NULL) {
            Buffer *output = &member->waiting->output;
            size_t start = begin_response(output, member->correlation_id);
            put_int(output, 2, 0); /* error_code */
            put_sized(output, &member->data);
            end_response(output, start);
            member->waiting = NULL;
        }
    }
}

/* Requests that have a fixed response */

static void put_api_versions(Buffer *output, int version) {
    static const int latest[][2] = {{PRODUCE, 7},       {FETCH, 7},        {LIST_OFFSETS, 1},     {METADATA, 1},
                                    {OFFSET_COMMIT, 2}, {OFFSET_FETCH, 1}, {FIND_COORDINATOR, 0}, {JOIN_GROUP, 0},
                                    {HEARTBEAT, 0},     {SYNC_GROUP, 0},   {API_VERSIONS, 0},     {INIT_PRODUCER, 0}};
    enum {
        UNSUPPORTED_VERSION = 35,
        COUNT = sizeof latest / sizeof *latest
    };
    put_int(output, 2, version == 0 ? 0 : UNSUPPORTED_VERSION);
    put_int(output, 4, COUNT);
    for (int index = 0; index < COUNT; index++) {
        put_int(output, 2, latest[index][0]);
        put_int(output, 2, 0);
        put_int(output, 2, latest[index][1]);
    }
}

static void put_broker(Buffer *output, int node) {
    put_int(output, 4, node);
    put_string(output, "127.0.0.1");
    put_int(output, 4, base_port + node);
}

static void put_metadata(Buffer *output) {
    put_int(output, 4, NODES);
    for (int node = 0; node < NODES; node++) {
        put_broker(output, node);
        put_int(output, 2, -1); /* rack */
    }
    put_int(output, 4, 0); /* controller_id */
    put_int(output, 4, 1);
    put_int(output, 2, 0); /* error_code */
    put_string(output, TOPIC);
    put_int(output, 1, 0); /* is_internal */
    put_int(output, 4, partition_count);
    for (int index = 0; index < partition_count; index++) {
        put_int(output, 2, 0); /* error_code */
        put_int(output, 4, index);
        put_int(output, 4, index % NODES); /* leader_id */
        put_int(output, 8, 0);             /* no replica_nodes, no isr_nodes */
    }
}

/* ListOffsets, OffsetCommit and OffsetFetch: each partition begins at 0, and has no committed offset. */
static void put_offsets(Buffer *output, int api, Reader *reader) {
    if (api == LIST_OFFSETS) {
        reader->at += 4; /* replica_id */
    } else {
        get_string(reader); /* group_id */
    }
    if (api == OFFSET_COMMIT) {
        reader->at += 4;    /* generation_id */
        get_string(reader); /* member_id */
        reader->at += 8;    /* retention_time_ms */
    }
    reader->at += 4; /* the number of topics */
    get_string(reader);
    int count = get_int(reader, 4);
    put_int(output, 4, 1);
    put_string(output, TOPIC);
    put_int(output, 4, count);
    while (count--) {
        put_int(output, 4, get_int(reader, 4));
        if (api == OFFSET_FETCH) {
            put_int(output, 8, -1); /* committed_offset */
            put_string(output, "");
        } else {
            reader->at += 8; /* timestamp, or committed_offset */
        }
        put_int(output, 2, 0); /* error_code */
        if (api == OFFSET_COMMIT) {
            get_string(reader); /* committed_metadata */
        } else if (api == LIST_OFFSETS) {
            put_int(output, 8, -1); /* timestamp */
            put_int(output, 8, 0);  /* offset */
        }
    }
}

static void respond_at_once(Connection *client, int api, int version, int32_t correlation_id, Reader *reader) {
    Buffer *output = &client->output;
    size_t start = begin_response(output, correlation_id);
    if (api == API_VERSIONS) {
        put_api_versions(output, version);
    } else if (api == METADATA) {
        put_metadata(output);
    } else if (api == INIT_PRODUCER) {
        put_int(output, 4 + 2, 0); /* throttle_time_ms, error_code */
        put_int(output, 8, self * MAX_CONNECTIONS + (client - connections));
        put_int(output, 2, 0); /* producer_epoch */
    } else if (api == FIND_COORDINATOR) {
        put_int(output, 2, 0); /* error_code */
        put_broker(output, 0);
    } else if (api == HEARTBEAT) {
        put_int(output, 2, 0); /* error_code */
    } else {
        put_offsets(output, api, reader);
    }
    end_response(output, start);
}

static void handle_request(Connection *client, Reader *reader) {
    int api = get_int(reader, 2);
    int version = get_int(reader, 2);
    int32_t correlation_id = get_int(reader, 4);
    get_string(reader); /* client_id */
    if (api == PRODUCE) {
        handle_produce(client, correlation_id, reader);
    } else if (api == FETCH) {
        handle_fetch(client, correlation_id, reader);
    } else if (api == JOIN_GROUP) {
        handle_join(client, correlation_id, reader);
    } else if (api == SYNC_GROUP) {
        handle_sync(client, correlation_id, reader);
    } else {
        respond_at_once(client, api, version, correlation_id, reader);
    }
}

/* Sockets */

static Connection *add_connection(int fd, bool is_peer) {
    require(fd >= 0 && connection_count < MAX_CONNECTIONS, "a new connection");
    Connection *connection = &connections[connection_count++];
    *connection = (Connection){.fd = fd, .is_peer = is_peer};
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    epoll_ctl(poller, EPOLL_CTL_ADD, fd, &(struct epoll_event){.events = EPOLLIN, .data.ptr = connection});
    return connection;
}

static void receive(Connection *connection) {
    Buffer *input = &connection->input;
    ssize_t received = recv(connection->fd, extend(input, READ_BYTES), READ_BYTES, 0);
    input->size -= READ_BYTES;
    if (received <= 0) {
        close(connection->fd);
        connection->fd = -1;
        return;
    }
    input->size += received;
    size_t done = 0;
    while (input->size - done >= 4 && (size_t)load_int(input->data + done, 4) <= input->size - done - 4) {
        Reader reader = {input->data + done};
        done += 4 + get_int(&reader, 4);
        if (connection->is_peer) {
            handle_peer_message(&reader, input->data + done);
        } else {
            handle_request(connection, &reader);
        }
    }
    consume(input, done);
}

/* Sends whatever is due, to the peers first. Returns whether a socket has not taken everything. */
static bool send_all(void) {
    for (int node = 0; node < NODES; node++) {
        if (peer_messages[node].size) {
            put_sized(&peers[node]->output, &peer_messages[node]);
            peer_messages[node].size = 0;
        }
    }
    bool is_blocked = false;
    double time = now();
    for (Connection *each = connections; each < connections + connection_count; each++) {
        if (each->fd < 0) {
            continue;
        }
        respond_to_produces(each);
        if (each->fetch_deadline) {
            respond_to_fetch(each, time);
        }
        if (each->output.size) {
            ssize_t sent = send(each->fd, each->output.data, each->output.size, MSG_NOSIGNAL | MSG_DONTWAIT);
            consume(&each->output, sent > 0 ? sent : 0);
            is_blocked |= each->output.size > 0;
        }
    }
    return is_blocked;
}

static struct sockaddr_in loopback(int port) {
    return (struct sockaddr_in){.sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
}

static int listen_on(int port) {
    struct sockaddr_in address = loopback(port);
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    require(bind(fd, (struct sockaddr *)&address, sizeof address) == 0 && listen(fd, MAX_CONNECTIONS) == 0, "listen");
    return fd;
}

/* Each node connects to the nodes before it, and sends its number. */
static void connect_peers(void) {
    int listener = listen_on(base_port + 1000 + self);
    for (int node = 0; node < self;) {
        struct sockaddr_in address = loopback(base_port + 1000 + node);
        int fd = socket(AF_INET, SOCK_STREAM, 0);
        if (connect(fd, (struct sockaddr *)&address, sizeof address) == 0) {
            send(fd, &self, sizeof self, 0);
            peers[node++] = add_connection(fd, true);
        } else {
            close(fd);
            usleep(10000);
        }
    }
    for (int count = self + 1; count < NODES; count++) {
        int node;
        int fd = accept(listener, NULL, NULL);
        require(recv(fd, &node, sizeof node, MSG_WAITALL) == sizeof node, "a peer's number");
        peers[node] = add_connection(fd, true);
    }
}

static void create_files(void) {
    char name[64];
    partitions = calloc(partition_count, sizeof *partitions);
    int *fds = calloc(partition_count, sizeof *fds);
    for (int index = 0; index < partition_count; index++) {
        snprintf(name, sizeof name, "%d-%d.log", self, index);
        partitions[index].fd = fds[index] = open(name, O_RDWR | O_CREAT | O_TRUNC, 0600);
        require(partitions[index].fd >= 0, name);
    }
    snprintf(name, sizeof name, "%d.journal", self);
    create_journal(name);
    start_checkpoints(fds, partition_count);
}

int main(int argc, char **argv) {
    if (argc != 6) {
        fprintf(stderr, "usage: limit NODE PORT PARTITIONS MEMBERS RETENTION\n");
        return 2;
    }
    self = atoi(argv[1]);
    base_port = atoi(argv[2]);
    partition_count = atoi(argv[3]);
    group_size = atoi(argv[4]);
    retention = atoll(argv[5]) > 0 ? atoll(argv[5]) : INT64_MAX;
    poller = epoll_create1(0);
    create_files();
    connect_peers();
    int listener = listen_on(base_port + self);
    epoll_ctl(poller, EPOLL_CTL_ADD, listener, &(struct epoll_event){.events = EPOLLIN, .data.ptr = NULL});
    struct epoll_event synced = {.events = EPOLLIN | EPOLLET, .data.ptr = &journal};
    epoll_ctl(poller, EPOLL_CTL_ADD, journal.wake_fd, &synced);
    for (bool is_blocked = false;;) {
        struct epoll_event events[256];
        int count = epoll_wait(poller, events, 256, is_blocked ? 1 : 100);
        for (int index = 0; index < count; index++) {
            if (events[index].data.ptr == NULL) {
                add_connection(accept(listener, NULL, NULL), false);
            } else if (events[index].data.ptr != &journal) {
                receive(events[index].data.ptr);
            }
        }
        complete_syncs();
        is_blocked = send_all();
        if (appended.size) {
            submit_appended();
            complete_syncs();
            is_blocked = send_all();
            write_partition_files();
        }
    }
}
