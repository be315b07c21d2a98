/* Fetch requests on the fast path. Python serves a connection's first fetch, and then attaches the connection with the
   partitions of that request or session. `nebula/broker/kafka/apis/fetch.py` is the reference. */
#pragma once
#include "fast_path.h"

/* One partition of one consumer. It stays when the consumer stops fetching it, because its cursors may be needed again.
 */
struct FetchRow {
    Connection *connection;
    Partition *partition; /* NULL after `fetch_remove_readers` */
    PyObject *topic;      /* the name or id, borrowed from the fetcher's grants */
    int32_t index;
    int32_t leader_epoch;
    int32_t last_fetched_epoch;
    int32_t max_bytes;
    int64_t offset;
    int64_t sent_high_watermark; /* -1 until the session has reported it */
    int64_t sent_log_start;
    uint64_t request_number; /* of the last request that named it */
    bool is_active;          /* it is part of the session, or of the request if there is none */
    bool is_listed;
    Cursor read_start; /* where the latest read began and ended */
    Cursor read_end;
    size_t read_size; /* of its records in the response that is being built */
};

typedef VECTOR(FetchRow *) FetchRows;

typedef struct {
    size_t size; /* of the frame, with its length */
    int version;
    bool flexible;
    int32_t correlation_id;
    size_t max_wait_at; /* the position of max_wait_ms in the frame */
    int32_t min_bytes;
    int32_t max_bytes;
    bool read_committed;
    double received_at;
    double deadline;
} FetchRequest;

struct Fetcher {
    FetcherSetup setup; /* it owns the objects, except the positions; the epoch is that of the next request */
    FetchRows rows;
    size_t next_row; /* after the one that was last looked up */
    size_t active_count;
    /* Without a session: the rows of the request, in its order. With one: those that may have something to report. */
    FetchRows listed;
    bool is_waiting; /* `request` has no response yet */
    bool is_woken;
    FetchRequest request;
};

/* The first offset that the request may not return. */
static inline int64_t visible_end(const Partition *partition, bool read_committed) {
    return read_committed ? MIN_OF(partition->commit, partition->first_unstable) : partition->commit;
}

/* The segment in which the row's offset is read, if it is in any. */
static inline const ActiveSegment *segment_of(const FetchRow *row) {
    const Partition *partition = row->partition;
    return row->offset < partition->previous.end_offset ? &partition->previous : &partition->segment;
}

/* fetch.c */

/* Returns false with an exception. A fetcher with a partition that is not readable is not created. */
bool fetcher_create(FastPath *fp, Connection *connection, PyObject *setup);
/* Fills in the session's state, and reduces max_wait_ms of a waiting request by the time that it has waited. */
void fetcher_release(const FastPath *fp, Connection *connection, Released *released);
void fetcher_free(FastPath *fp, Connection *connection);
/* Returns false if the request is for Python. The session may have some of its changes then: Python repeats them. */
bool fetch_take_request(FastPath *fp, Connection *connection, Reader request);
void fetch_wake(FastPath *fp, Connection *connection);
void fetch_wake_readers(FastPath *fp, Partition *partition);
/* Suspends the consumers of a partition, which can then be freed before they are released. Returns their descriptors.
 */
PyObject *fetch_remove_readers(Partition *partition);

/* fetch_response.c */

/* Responds to the fetches that have enough records or have expired, for one time slice. The others stay woken. */
void fetch_send_responses(FastPath *fp);

/* fetch_read.c */

/* An upper bound of the bytes from the row's offset to the end of its segment. */
int64_t fetch_bytes_available(const FetchRow *row);

/* Writes the length and the batches from the row's offset up to `end_offset`, within `limit` bytes. If `is_first`, the
   first batch may be larger (KIP-74). Returns false if Python has to read: the bytes are corrupt, far from any known
   position, or a control batch that clients must not see. */
bool fetch_write_records(FastPath *fp, Buffer *out, FetchRow *row, int64_t end_offset, int64_t limit, bool is_first);
