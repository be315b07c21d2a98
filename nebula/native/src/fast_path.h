/* The fast path: produce requests, replication and fetches of partitions in steady state, served while Python waits for
   events. `nebula/broker/replicas/fast_path.py` is the other half.

   Python attaches partitions and connections. One *turn* takes what has arrived on the connections, sends new batches
   to the followers, writes and syncs them, and responds. All I/O goes through `IoOps`, so the simulator can replace it.

       turn.c        the order of a turn                  partition.c       partitions, commits, progress
       connection.c  buffers, frames and sending          replication.c     Raft's appends and their replies
       produce*.c    Produce requests and responses       sync.c            the journal, and syncs of segments
       fetch.c       Fetch requests and sessions          fetch_response.c  when and what a fetch gets
       fetch_read.c  reading a segment for a fetch        bindings.c        the functions that Python calls
       linux_io.c    system calls and the event loop      simulated_io.c    the same for the simulator
       deferred.c    batches that wait for a frame        transactions.c    first batches, markers, stable offsets
       overlap.c     turns while a frame is synced        sync_thread.c     the thread that syncs such a frame

   Invariants:

   1. Python's state of a replica is current whenever Python uses it. Each return names the partitions that have
   changed, and Python takes a partition's progress before it touches the replica.
   2. The fast path only accepts. It never refuses, truncates, elects or begins a segment: whatever it does not handle
      goes to Python as it arrived. A request that lacks only an attached partition with room, or its turn in the
      commit budget, waits for Python here.
   3. Python detaches a partition before it changes the replica. A detached partition takes no batches.
   4. Nothing is acknowledged beyond what a sync has covered that began after the write (durability rule 1). Nothing is
      synced here while Python has a sync in flight, because a failure is reported to only one of two threads that sync
      a file. After a failed sync nothing is sent (durability rule 3).
   5. A client's responses leave in the order of its requests. They wait here while Python has earlier ones to send. At
      a request that is not handled here, the connection returns to Python with all pending responses.
   6. A descriptor is forgotten before Python waits again after closing it.
   7. A fetch returns only committed batches, from a leader that Python has declared readable. The request stays in the
      buffer until its response is sent, so Python can take it over at any time.
   8. Batches that Python submits belong to the wait that gets them: it writes them, or reports them as unwritten. So
      Python never runs while a batch is in neither Raft's tail nor the partition's progress.
   9. Only the thread that waits may call the fast path. A wait releases the GIL, so that is no protection. */
#pragma once
#include "batch.h"
#include "boundary.h"

enum {
    MAX_PEERS = 8,
    MAX_PENDING_REQUESTS = 256,   /* of one client; MAX_PENDING_RESPONSES in kafka/server.py */
    MAX_CLIENT_FRAME = 100 << 20, /* MAX_FRAME in kafka/server.py */
    MAX_READ_AHEAD = 4 << 20,     /* in a receive buffer, beyond its first frame */
    MAX_PEER_FRAME = 16 << 20,
    SMALL_RESPONSE_BYTES = 64 << 10, /* SMALL_BYTES in kafka/response_memory.py */
    MAX_TURN_BYTES = 2 << 20,        /* of batches; no further client is read in the turn */
    FRAME_LENGTH_SIZE = 4,
    TOPIC_ID_SIZE = 16,
    PARTITION_SLOTS = 4096,
    HISTOGRAM_BUCKETS = 27, /* powers of two microseconds */
    RAFT_HEADER_CAPACITY = 80,
};

/* Kafka's API keys. */
enum {
    API_PRODUCE = 0,
    API_FETCH = 1
};

typedef struct FastPath FastPath;
typedef struct Connection Connection;
typedef struct Fetcher Fetcher;
typedef struct FetchRow FetchRow;

/* A follower or learner of a partition that is led here, or the leader of one that is followed here. */
typedef struct {
    PeerState state;
    bool has_replied;     /* since the last progress report */
    uint64_t deferred_in; /* the wait in which one of its messages went to Python; later ones must not overtake it */
} Peer;

/* A boundary between two batches of a segment. */
typedef struct {
    int64_t offset;
    int64_t term;
    int64_t position;
    uint64_t segment; /* its `segment_id`; 0 if the cursor is not set */
} Cursor;

/* An entry of the segment's sparse index. */
typedef struct {
    int64_t position;
    int64_t offset;
    int64_t newest_ms;
} IndexMark;

/* What has happened to a partition since Python last took its progress. */
typedef struct {
    int64_t nbytes;
    int64_t journaled_size; /* frames of the journal hold the segment up to here; 0 if none was written */
    int64_t producers_grown;
    VECTOR(IndexMark) marks;
    Buffer transaction_events;
    VECTOR(AwaitedMarker) awaited_markers;
    bool is_left_to_python; /* Python has to sync some of these bytes */
    int write_errno;
    PyObject *unwritten;
    int64_t produced_batches;
    int64_t produced_records;
    int64_t produced_bytes;
    int64_t fetches;
    int64_t fetched_records;
    int64_t fetched_bytes;
} Unreported;

/* The batches of a partition that wait for a frame of the journal, or for its sync. An offset of 0 means none. */
typedef struct {
    bool is_listed;
    Buffer batches;        /* in no frame yet */
    ActiveSegment segment; /* as it was after the last of them */
    int64_t framed_offset;
    int64_t synced_offset;
} Deferred;

/* All offsets are positions in the partition's term. */
typedef struct Partition {
    struct Partition *next; /* in the same slot */
    ActiveSegment segment;  /* its end and size are those of what is written */
    int64_t commit;
    int64_t wake_at;          /* Python waits for this commit */
    bool are_commits_watched; /* Python learns of each commit, and need not take the progress then */
    int pending_acks;

    /* While it is attached. */
    bool is_attached;
    bool is_leader;
    bool write_caching;
    BatchLimits admission;
    PyObject *producers;
    PyObject *last_ends;
    int64_t next_offset; /* includes the batches accepted in this turn */
    int64_t capacity;    /* bytes that may still be accepted */
    int64_t newest_ms;
    int64_t last_mark;
    int64_t last_position;
    int64_t last_crc;
    int64_t persisted;
    int64_t round;
    int peer_count;
    Peer peers[MAX_PEERS];
    Deferred deferred;

    /* While it is readable, attached or not. */
    bool is_readable;
    ActiveSegment previous; /* the sealed segment before `segment`; its end offset is 0 unless it can be read */
    VECTOR(UnstableTransaction) unstable;
    int64_t first_unstable;
    int64_t aborted_until;
    Cursor latest_read;
    VECTOR(FetchRow *) readers;

    bool is_changed; /* `unreported` has something, and Python has been or will be notified */
    bool is_urgent;
    bool is_committed;
    Unreported unreported;

    /* During a turn. */
    bool is_in_turn;
    uint64_t request_number; /* of the last produce request that named it */
    Parts batches;           /* still in their receive buffers */
    int64_t turn_offset;     /* where the log ended before the turn */
    size_t turn_bytes;
    uint8_t raft_header[RAFT_HEADER_CAPACITY];
} Partition;

/* A client's batch that is not committed, or whose response is not sent. */
typedef struct {
    Partition *partition;
    int64_t end_offset;
    double received_at;
    size_t response_size; /* nonzero for the last batch of a request */
    bool has_response;    /* acks is not 0 */
    int version;
    uint8_t header[BATCH_HEADER_SIZE];
} WaitingBatch;

/* The values of ConnectionKind and LeftoverKind are repeated in boundary.py. */
typedef enum {
    CLIENT,
    INBOUND_PEER,
    OUTBOUND_PEER
} ConnectionKind;

typedef enum {
    LEFTOVER_CONNECTION, /* Python continues with the connection */
    LEFTOVER_UNSENT,     /* bytes that the socket did not take */
    LEFTOVER_ENCRYPTED,  /* the same, after TLS */
    LEFTOVER_FRAME,      /* messages of a peer */
    LEFTOVER_TLS_ERROR,  /* OpenSSL's code of a fatal error */
    LEFTOVER_PERMIT,     /* a PermitRequest, for which the connection is held */
    LEFTOVER_BUDGET,     /* the size of a request that waits for the commit budget */
    LEFTOVER_PARTITION,  /* a PartitionRequest, for which the connection is held */
    LEFTOVER_SAMPLE,     /* a CommitSample */
} LeftoverKind;

/* The state of a client's next request. */
typedef enum {
    NOT_HELD,
    HELD,    /* in the buffer, until Python has asked for its transaction's permit, or prepared a partition */
    RESUMED, /* it is tried again in the next turn, and not held for a permit any more */
} HoldState;

struct Connection {
    Endpoint endpoint;
    ConnectionKind kind;
    int64_t sender;
    bool is_writable;   /* Python has nothing to send on it */
    bool is_returned;   /* no further request is handled; Python releases it in this turn or a later one */
    bool is_suspended;  /* Python has caused that */
    bool filled_buffer; /* the last read did */
    double heard_at;    /* since the last report; otherwise 0 */

    /* Bytes that have arrived and are not consumed lie between `start` and `end`. */
    uint8_t *buffer;
    size_t start;
    size_t end;
    size_t capacity;

    /* A client may produce to the topics in `grants` with requests that carry `identity`. */
    PyObject *grants;
    PyObject *identity;
    PyObject *ungranted_identity;
    int64_t allowance; /* bytes left of the advance on its quota */
    int64_t produces;
    HoldState hold;
    size_t taken_batches;      /* of the first request in the buffer; they are the last ones in `waiting` */
    bool is_resumed;           /* it is listed in `resumed` */
    int partition_holds;       /* of the next request */
    PartitionRequest held_for; /* in the latest of them */
    int pending_requests;
    VECTOR(WaitingBatch) waiting;
    Buffer responses;

    /* The client's part of the commit budget. */
    size_t committed_batches; /* at the front of `waiting` */
    int64_t uncommitted;      /* the bytes of the others */
    int64_t credit;
    bool awaits_budget; /* its next request stays in the buffer until Python grants credit */
    bool wants_sample;  /* Python times the commit of one of its next batches */

    Fetcher *fetcher; /* NULL unless the client may fetch */
    int64_t fetches;

    Parts outgoing; /* to a peer, in this turn */
    uint8_t frame_header[FRAME_LENGTH_SIZE + 1];
};

typedef struct {
    int64_t counts[HISTOGRAM_BUCKETS];
    double seconds[HISTOGRAM_BUCKETS];
} Histogram;

typedef struct {
    /* These return 0 or an errno. `read` fails unless it gets all bytes. */
    int (*write)(FastPath *, int fd, const struct iovec *parts, size_t count, int64_t position);
    int (*read)(FastPath *, int fd, uint8_t *to, size_t size, int64_t position);
    int (*sync)(FastPath *, int fd);
    /* One sync at a time can run beside the turns. `end_sync` waits for it, and stores how long it took. */
    int (*begin_sync)(FastPath *, int fd);
    int (*end_sync)(FastPath *, int fd, double *seconds);
    /* Lets the disk begin, and promises nothing. */
    void (*start_writeback)(int fd);
    /* Returns how many bytes the socket took. */
    size_t (*send)(FastPath *, Connection *, const struct iovec *parts, size_t count);
    /* Seconds of a monotonic clock. */
    double (*now)(FastPath *);
} IoOps;

/* A produce request while it is parsed. */
typedef struct {
    int64_t group;
    Partition *partition; /* once the batch is checked */
    int32_t index;
    uint8_t *batch;
    size_t size;
} ProduceBatch;

typedef struct {
    struct iovec name;
    int64_t batch_count;
} ProduceTopic;

/* The last `size` bytes of a segment, for a frame of the journal. */
typedef struct {
    const ActiveSegment *segment;
    size_t size;
    const Parts *parts; /* NULL if they are at `data` */
    const uint8_t *data;
} FrameEntry;

/* Appends frames to the node's journal while Python waits. */
typedef struct {
    bool has_lease;
    JournalLease lease; /* as at the beginning of the wait */
    int64_t nbytes;     /* written since then, with padding */
    int64_t frames;
    Buffer table; /* the entry table of the previous frame */
    Buffer head;  /* the header and the two tables of the frame that is being written */
    Parts parts;
    VECTOR(FrameEntry) entries; /* of that frame */
    size_t bytes_in_flight;     /* of the batches in the frame that is synced beside the turns; 0 if there is none */
    bool has_sync_ended;        /* so `end_sync` does not block */
} JournalWriter;

typedef VECTOR(Partition *) Partitions;
typedef VECTOR(Connection *) Connections;

struct FastPath {
    Partition *slots[PARTITION_SLOTS];
    Connections connections; /* by descriptor; NULL where there is none */
    size_t client_memory;    /* in the receive buffers of all clients */
    int64_t uncommitted;     /* of all clients */
    unsigned long thread;    /* of the first wait; 0 before it */
    int fatal_errno;         /* once it is set, the fast path does nothing any more */
    Connections with_pending_acks;
    bool acks_may_be_due;
    Connections resumed;
    Connections waiting_fetchers;
    Connections woken_fetchers;
    double next_deadline; /* no waiting fetch expires before it */
    uint64_t request_number;
    size_t samples;
    Partitions deferred;
    size_t deferred_bytes; /* in no frame yet */
    int sync_socket;       /* to the thread of sync_thread.c; -1 until that is needed */
    int epoll_fd;

    /* During a wait. */
    uint64_t wait_number;
    const IoOps *io;
    PyObject *simulator;
    WaitLimits limits;
    double started_at;
    double now;
    bool needs_python;
    PyObject *leftovers;
    Partitions changed;
    Partitions appended;
    Partitions urgent;
    Partitions committed;
    Connections heard;
    Buffer marker_batches;
    VECTOR(MarkerResult) marker_results;
    Histogram produce_times;
    Histogram fetch_times;
    Histogram sync_times;
    int64_t synced_bytes;
    int64_t committed_bytes; /* of clients */
    JournalWriter journal;

    /* During a turn. */
    size_t turn_number;
    size_t turn_bytes;
    Partitions in_turn;
    Partitions to_sync;
    Connections sending;
    VECTOR(ProduceTopic) produce_topics;
    VECTOR(ProduceBatch) produce_batches;
    Parts deferred_messages;
    Buffer gathered;
    Buffer fetch_response;
    Buffer tls_buffer;
};

static inline bool has_failed(const FastPath *fp) {
    return fp->fatal_errno || PyErr_Occurred();
}

static inline uint64_t segment_id(const ActiveSegment *segment) {
    return (uint64_t)segment->base_offset + 1;
}

static inline bool was_written(const Partition *partition) {
    return partition->turn_bytes && !partition->unreported.write_errno;
}

/* partition.c */

Partition *partition_find(FastPath *fp, int64_t group);
/* The partition of the segment's group with this as its active segment. NULL if one of another term is still in use. */
Partition *partition_with_segment(FastPath *fp, const ActiveSegment *segment);
void partition_free_if_unused(FastPath *fp, Partition *partition);
void partitions_free(FastPath *fp);
void partition_mark_changed(FastPath *fp, Partition *partition);
/* Python has to take the progress as soon as it runs. */
void partition_mark_urgent(FastPath *fp, Partition *partition);
void partition_join_turn(FastPath *fp, Partition *partition);
/* Gives a batch the leader's next offset and its term. */
void partition_stamp(const Partition *partition, uint8_t *batch);
/* Adds a stamped batch to the state of its producer. */
void partition_record_producer(FastPath *fp, Partition *partition, const uint8_t *batch);
/* Adds stamped batches to the turn. They must stay where they are until it ends. */
void partition_accept(FastPath *fp, Partition *partition, struct iovec batches, int64_t end_offset);
/* Appends whole batches to the segment. On a full disk the partition is detached; any other error is fatal. */
bool partition_write(FastPath *fp, Partition *partition, const struct iovec *parts, size_t count);
/* Advances the commit, and wakes the clients that wait for it. */
void partition_set_commit(FastPath *fp, Partition *partition, int64_t commit);
/* The same for a commit that Python does not know yet. */
void partition_commit(FastPath *fp, Partition *partition, int64_t commit);
/* Commits what a majority of the voters has on disk. */
void partition_commit_quorum(FastPath *fp, Partition *partition);
/* The log is durable up to `offset`: a leader counts that, and a follower queues its reply. */
void partition_acknowledge(FastPath *fp, Partition *partition, int64_t offset);
/* Returns the groups of a list of partitions, and empties it. */
PyObject *take_groups(Partitions *partitions);
PyObject *partition_take_progress(Partition *partition);
/* Returns a PartitionCounters. */
PyObject *partition_counters(const Partition *partition);
/* Looks up a topic by the name or id in a request. Returns false if it is not granted, or with an exception. */
bool find_grant(PyObject *grants, struct iovec name, bool by_id, TopicGrant *grant);
/* The group of a granted topic's partition; -1 if there is none. */
int64_t granted_group(const TopicGrant *grant, int64_t index);

/* connection.c */

Connection *connection_find(FastPath *fp, int64_t fd);
Connection *connection_add(FastPath *fp, const ConnectionSetup *setup, const Endpoint *endpoint);
void connection_free(FastPath *fp, Connection *connection);
/* Makes space for `size` more bytes. It moves bytes, so it is not called between `connection_take_frames` and the end
   of that turn. */
void connection_reserve(FastPath *fp, Connection *connection, size_t size);
void connection_feed(FastPath *fp, Connection *connection, struct iovec data);
void connection_take_frames(FastPath *fp, Connection *connection);
/* Lists the connection for the next `connections_take_resumed`. */
void connection_continue_later(FastPath *fp, Connection *connection);
/* Takes the frames of resumed connections. No connection is read after this in the same turn. */
void connections_take_resumed(FastPath *fp);
/* Python keeps what the socket does not take, and the connection is not writable until Python has sent that. */
void connection_send(FastPath *fp, Connection *connection, const struct iovec *parts, size_t count);
/* Takes over `payload`. */
void leave_to_python(FastPath *fp, LeftoverKind kind, const Connection *connection, PyObject *payload);
void connection_return(FastPath *fp, Connection *connection);
/* The same between waits, for a connection that Python is going to release. */
void connection_suspend(Connection *connection);

/* produce.c */

/* Accepts a request, or its next piece. Returns false unless the request is complete now. The connection may be held
   or resumed then. */
bool produce_take_request(FastPath *fp, Connection *connection, Reader request);

/* produce_response.c */

void produce_send_responses(FastPath *fp);
/* Returns the descriptors of the clients that wait for a commit of the partition. */
PyObject *produce_list_clients(const FastPath *fp, const Partition *partition);
/* Returns a list of PendingAck and forgets them. */
PyObject *produce_release(FastPath *fp, Connection *connection);

/* transactions.c */

/* Whether a permit for the transactional id `name` covers this first batch. */
bool transactions_may_begin(const FastPath *fp, const Partition *partition, struct iovec name, const uint8_t *batch);
/* Uses that permit for the stamped batch. */
void transactions_begin(const FastPath *fp, Partition *partition, const uint8_t *batch);
/* Takes Python's list of UnstableTransaction. Returns false with an exception. */
bool transactions_set_unstable(Partition *partition, PyObject *list);
/* Recomputes `first_unstable` for the partition's commit. */
void transactions_update_stable(Partition *partition);
/* Adds the markers that Python has requested to the wait's first turn. */
void transactions_take_markers(FastPath *fp);
void transactions_report_committed(FastPath *fp, Partition *partition);
/* These return lists of MarkerResult and of AwaitedMarker. */
PyObject *transactions_take_results(FastPath *fp);
PyObject *transactions_list_awaited(const Unreported *unreported);

/* replication.c */

/* Returns the offset after the batches; -1 unless they are valid and continue the log. */
int64_t end_of_batches(const Partition *partition, const uint8_t *batches, int64_t size);
void replication_take_frame(FastPath *fp, Connection *connection, const uint8_t *frame, size_t size);
void replication_queue_append(FastPath *fp, Partition *partition);
void replication_queue_reply(FastPath *fp, Partition *partition);
/* Sends each peer one frame with its queued messages. */
void replication_flush(FastPath *fp);
/* Drops the further messages for this descriptor, as a broken connection does (invariant 6). */
void replication_forget_outbound(FastPath *fp, int64_t fd);

/* sync.c */

/* Returns false with an exception. */
bool sync_begin_wait(FastPath *fp);
/* Makes the turn's writes durable if that is expected to be quick, and returns whether it has. */
bool sync_turn(FastPath *fp);
/* No later turn of this wait syncs. */
void sync_leave_to_python(FastPath *fp);
/* Accounts for a sync of batches that has succeeded. */
void sync_record(FastPath *fp, size_t size, double seconds);
/* Whether so many bytes of so many logs are synced in their segments, so that they are written only once. */
bool journal_is_bypassed(const JournalWriter *journal, size_t size, size_t logs);
/* Writes `entries` as the next frame. Returns false if there is no space for it, or with a fatal error. */
bool journal_write_frame(FastPath *fp);
/* Appends an entry for the last `size` bytes of a segment to a frame's table. */
void journal_write_entry(Buffer *table, const ActiveSegment *segment, size_t size);

/* deferred.c */

/* Defers the partition's batches of this turn. Returns false if Python has to sync them. */
bool deferred_add(FastPath *fp, Partition *partition);
/* Returns whether the partition had deferred batches that are not acknowledged. */
bool deferred_forget(FastPath *fp, Partition *partition);
bool deferred_reaches_end(const Partition *partition);
/* All deferred batches are in the frame in flight now. */
void deferred_mark_framed(FastPath *fp);
/* That frame is durable. */
void deferred_mark_synced(FastPath *fp);
void deferred_acknowledge(FastPath *fp);
PYTHON_FUNCTION(deferred_entries);
PYTHON_FUNCTION(deferred_framed);
PYTHON_FUNCTION(deferred_synced);
PYTHON_FUNCTION(deferred_leave);

/* overlap.c */

/* Whether this wait writes the frames of deferred batches, and has them synced beside its turns. */
bool overlap_is_possible(const FastPath *fp);
/* Acknowledges the frame in flight if its sync has ended, and begins the next one. */
void overlap_continue(FastPath *fp);
/* Waits for the frame in flight, and acknowledges it. */
void overlap_end_frame(FastPath *fp);
/* Tries to make all deferred batches durable now. */
void overlap_finish(FastPath *fp);

/* turn.c */

void histogram_observe(Histogram *histogram, double seconds);
/* Returns false with an exception. */
bool wait_begin(FastPath *fp, const IoOps *io, PyObject *limits);
void turn_end(FastPath *fp);
/* Returns a WaitReport. After an exception nobody knows what was done, and the fast path has failed. */
PyObject *wait_end(FastPath *fp);

/* bindings.c. Checks the number of arguments and the calling thread, and returns the fast path in the first argument;
   NULL with an exception. */
FastPath *fast_path_argument(const char *function, PyObject *const *args, Py_ssize_t nargs, Py_ssize_t expected);

PYTHON_FUNCTION(new_fast_path);
PYTHON_FUNCTION(attach);
PYTHON_FUNCTION(detach);
PYTHON_FUNCTION(set_commit);
PYTHON_FUNCTION(set_readable);
PYTHON_FUNCTION(set_unreadable);
PYTHON_FUNCTION(take_progress);
PYTHON_FUNCTION(peek_progress);
PYTHON_FUNCTION(peek_counters);
PYTHON_FUNCTION(add_connection);
PYTHON_FUNCTION(set_writable);
PYTHON_FUNCTION(resume);
PYTHON_FUNCTION(grant_credit);
PYTHON_FUNCTION(suspend);
PYTHON_FUNCTION(remove_clients);
PYTHON_FUNCTION(request_count);
PYTHON_FUNCTION(release);
PYTHON_FUNCTION(simulate);

#if defined(__linux__) && defined(__LP64__)
#define HAS_LINUX_IO

/* Python preserves errno when it takes the GIL again. */
#define WITHOUT_GIL(statement)                        \
    do {                                              \
        PyThreadState *thread_ = PyEval_SaveThread(); \
        statement;                                    \
        PyEval_RestoreThread(thread_);                \
    } while (0)

/* linux_io.c */

double monotonic_seconds(void);
/* Returns 0 or the errno of fdatasync. Any thread may call it. */
int sync_data(int fd);
PYTHON_FUNCTION(wait);
PYTHON_FUNCTION(use_tls);

/* sync_files.c */

PYTHON_FUNCTION(sync_files);
PYTHON_FUNCTION(write_back_files);

/* sync_thread.c */

int sync_thread_begin(FastPath *fp, int fd);
int sync_thread_end(FastPath *fp, int fd, double *seconds);
#endif
