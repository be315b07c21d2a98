/* When a waiting fetch gets its response, and how that is encoded. */
#include "fetch.h"

#include <math.h>

enum {
    LOG_START_VERSION = 5,
    SESSION_VERSION = 7,
    PREFERRED_REPLICA_VERSION = 11,
    /* A response has at most so many bytes of records, and one larger first batch. Clients fetch the rest next. */
    MAX_RESPONSE_BYTES = 8 << 20,
    FETCHES_PER_TIME_CHECK = 8,
};

/* A turn sends responses up to three times, which together take TIME_SLICE_S of process/turns.py. */
static const double TIME_SLICE_S = 0.001;

typedef struct {
    int64_t limit;      /* bytes of records that may follow */
    int64_t size;       /* bytes of records so far */
    bool is_incomplete; /* more is there than the response takes, so it need not wait for min_bytes */
    bool ends_segment;  /* the same, but only because a read ends with its segment */
} ResponseBudget;

static int64_t response_limit(const Fetcher *fetcher) {
    return MIN_OF(MIN_OF(fetcher->request.max_bytes, fetcher->setup.response_limit), MAX_RESPONSE_BYTES);
}

static bool has_records(const Fetcher *fetcher, const FetchRow *row) {
    return row->offset < visible_end(row->partition, fetcher->request.read_committed);
}

static bool matches_term(int32_t epoch, int64_t term) {
    return epoch < 0 || epoch == term;
}

/* Errors, older segments and aborted transactions are Python's (invariant 2). */
static bool can_serve(const Fetcher *fetcher, const FetchRow *row) {
    const Partition *partition = row->partition;
    const ActiveSegment *segment = &partition->segment;
    if (!partition->is_readable || !matches_term(row->leader_epoch, segment->term)
        || !matches_term(row->last_fetched_epoch, segment->term) || row->offset < segment->log_start
        || row->offset > partition->commit) {
        return false;
    }
    bool may_be_aborted = fetcher->request.read_committed && row->offset < partition->aborted_until;
    const ActiveSegment *read = segment_of(row);
    return !has_records(fetcher, row) || (read->fd >= 0 && row->offset >= read->base_offset && !may_be_aborted);
}

static bool is_reported(const Fetcher *fetcher, const FetchRow *row) {
    return !fetcher->setup.session_id || has_records(fetcher, row) || row->sent_high_watermark != row->partition->commit
           || row->sent_log_start != row->partition->segment.log_start;
}

/* Leaves listed only the rows of the response. Returns false if one of them needs Python. */
static bool select_rows(Fetcher *fetcher) {
    bool can_serve_all = true;
    size_t kept = 0;
    for (size_t i = 0; i < fetcher->listed.count; i++) {
        FetchRow *row = fetcher->listed.items[i];
        can_serve_all = can_serve_all && (!row->is_active || can_serve(fetcher, row));
        row->is_listed = row->is_active && is_reported(fetcher, row);
        if (row->is_listed) {
            fetcher->listed.items[kept++] = row;
        }
    }
    fetcher->listed.count = kept;
    return can_serve_all;
}

/* Decides without reading. False only if the response would certainly have to wait. */
static bool may_have_enough(const Fetcher *fetcher) {
    int64_t total = 0;
    for (size_t i = 0; i < fetcher->listed.count; i++) {
        const FetchRow *row = fetcher->listed.items[i];
        if (!has_records(fetcher, row)) {
            continue;
        }
        int64_t available = fetch_bytes_available(row);
        total += available;
        if (total >= fetcher->request.min_bytes || available > row->max_bytes || total > response_limit(fetcher)
            || segment_of(row) != &row->partition->segment) {
            return true;
        }
    }
    return fetcher->request.min_bytes <= 0;
}

static bool write_row(FastPath *fp, Buffer *out, const FetchRequest *request, FetchRow *row, ResponseBudget *budget) {
    const Partition *partition = row->partition;
    write_i32(out, row->index);
    write_i16(out, 0); /* error code */
    write_i64(out, partition->commit);
    write_i64(out, visible_end(partition, true));
    if (request->version >= LOG_START_VERSION) {
        write_i64(out, partition->segment.log_start);
    }
    write_length(out, request->read_committed ? 0 : -1, request->flexible); /* aborted transactions */
    if (request->version >= PREFERRED_REPLICA_VERSION) {
        write_i32(out, -1);
    }
    int64_t end_offset = visible_end(partition, request->read_committed);
    int64_t limit = MIN_OF(row->max_bytes, budget->limit - budget->size);
    bool is_first = !budget->size;
    row->read_size = 0;
    if (row->offset >= end_offset || (limit < BATCH_HEADER_SIZE && !is_first)) {
        write_length(out, 0, request->flexible);
    } else if (!fetch_write_records(fp, out, row, end_offset, limit, is_first)) {
        return false;
    }
    int64_t next_offset = row->read_size ? row->read_end.offset : row->offset;
    bool ends_segment = row->read_size && next_offset == partition->previous.end_offset;
    budget->ends_segment |= ends_segment && next_offset < end_offset;
    budget->is_incomplete |= (next_offset < end_offset && !ends_segment) || (int64_t)row->read_size > MAX_OF(limit, 0);
    budget->size += (int64_t)row->read_size;
    write_no_tags(out, request->flexible);
    return true;
}

/* Consecutive rows of a topic share one entry, as in Kafka's responses. Returns where that entry ends. */
static size_t end_of_topic(const FetchRows *rows, size_t start) {
    size_t end = start + 1;
    while (end < rows->count && rows->items[end]->topic == rows->items[start]->topic) {
        end++;
    }
    return end;
}

static bool write_topics(FastPath *fp, Buffer *out, const Fetcher *fetcher, ResponseBudget *budget) {
    const FetchRows *rows = &fetcher->listed;
    bool flexible = fetcher->request.flexible;
    int64_t topics = 0;
    for (size_t i = 0; i < rows->count; i = end_of_topic(rows, i)) {
        topics++;
    }
    write_length(out, topics, flexible);
    for (size_t i = 0; i < rows->count;) {
        struct iovec name;
        if (!as_bytes(rows->items[i]->topic, &name)) {
            return false;
        }
        if (!fetcher->setup.by_id) {
            write_string_length(out, (int64_t)name.iov_len, flexible);
        }
        write_bytes(out, name.iov_base, name.iov_len);
        size_t end = end_of_topic(rows, i);
        write_length(out, (int64_t)(end - i), flexible);
        for (; i < end; i++) {
            if (!write_row(fp, out, &fetcher->request, rows->items[i], budget)) {
                return false;
            }
        }
        write_no_tags(out, flexible);
    }
    return true;
}

static bool write_response(FastPath *fp, Buffer *out, const Fetcher *fetcher, ResponseBudget *budget) {
    const FetchRequest *request = &fetcher->request;
    out->size = 0;
    buffer_extend(out, FRAME_LENGTH_SIZE);
    write_i32(out, request->correlation_id);
    write_no_tags(out, request->flexible);
    write_i32(out, 0); /* throttle time */
    if (request->version >= SESSION_VERSION) {
        write_i16(out, 0); /* error code */
        write_i32(out, fetcher->setup.session_id);
    }
    if (!write_topics(fp, out, fetcher, budget)) {
        return false;
    }
    write_no_tags(out, request->flexible);
    store_i32(out->data, (int64_t)out->size - FRAME_LENGTH_SIZE);
    return true;
}

/* The rows that got records move behind the others, so that no partition starves when responses are full. */
static void rotate_rows(FetchRows *rows) {
    size_t count = rows->count;
    size_t kept = 0;
    for (size_t i = 0; i < count; i++) {
        FetchRow *row = rows->items[i];
        if (row->read_size) {
            VECTOR_PUSH(*rows, row);
        } else {
            rows->items[kept++] = row;
        }
    }
    if (kept < count) {
        memmove(rows->items + kept, rows->items + count, (count - kept) * sizeof *rows->items);
    }
    rows->count = count;
}

static void record_response(FastPath *fp, Connection *connection, const ResponseBudget *budget) {
    Fetcher *fetcher = connection->fetcher;
    for (size_t i = 0; i < fetcher->listed.count; i++) {
        FetchRow *row = fetcher->listed.items[i];
        Partition *partition = row->partition;
        row->sent_high_watermark = partition->commit;
        row->sent_log_start = partition->segment.log_start;
        if (row->read_size) {
            partition_mark_changed(fp, partition);
            partition->unreported.fetches++;
            partition->unreported.fetched_records += row->read_end.offset - row->offset;
            partition->unreported.fetched_bytes += (int64_t)row->read_size;
        }
    }
    if (fetcher->setup.session_id) {
        rotate_rows(&fetcher->listed);
        fetcher->setup.session_epoch = fetcher->setup.session_epoch % INT32_MAX + 1;
    }
    /* The next fetch is taken only if the socket has taken this response, so a client that does not read gets little.
     */
    fetcher->setup.response_limit = MAX_OF(fetcher->setup.response_limit, 2 * budget->size);
    fetcher->is_waiting = false;
    VECTOR_REMOVE(fp->waiting_fetchers, connection);
    connection->start += fetcher->request.size;
    connection->fetches++;
    histogram_observe(&fp->fetch_times, fp->now - fetcher->request.received_at);
}

/* Rule 2 of kafka/response_memory.py. The fetch waits in Python. */
static bool must_wait_for_memory(const FastPath *fp, const ResponseBudget *budget) {
    return fp->limits.response_memory <= 0 && (budget->is_incomplete || budget->size > SMALL_RESPONSE_BYTES);
}

static void respond_if_due(FastPath *fp, Connection *connection) {
    Fetcher *fetcher = connection->fetcher;
    bool has_expired = fp->now >= fetcher->request.deadline;
    if (!connection->is_writable || !select_rows(fetcher)) {
        connection_return(fp, connection);
        return;
    }
    if (!has_expired && !may_have_enough(fetcher)) {
        return;
    }
    ResponseBudget budget = {.limit = response_limit(fetcher)};
    budget.limit = MIN_OF(budget.limit, MAX_OF(fp->limits.response_memory, SMALL_RESPONSE_BYTES));
    if (!write_response(fp, &fp->fetch_response, fetcher, &budget) || must_wait_for_memory(fp, &budget)) {
        connection_return(fp, connection);
    } else if (has_expired || budget.is_incomplete || budget.ends_segment
               || budget.size >= fetcher->request.min_bytes) {
        struct iovec response = part_of(fp->fetch_response.data, fp->fetch_response.size);
        connection_send(fp, connection, &response, 1);
        record_response(fp, connection, &budget);
        fp->limits.response_memory -= connection->is_writable ? 0 : budget.size;
        if (budget.is_incomplete && budget.size > SMALL_RESPONSE_BYTES) {
            connection_return(fp, connection); /* a backlog is no steady state (replicas/producer_hold.py) */
        }
    }
}

static void wake_expired(FastPath *fp) {
    fp->next_deadline = INFINITY;
    for (size_t i = 0; i < fp->waiting_fetchers.count; i++) {
        Connection *connection = fp->waiting_fetchers.items[i];
        double deadline = connection->fetcher->request.deadline;
        if (fp->now >= deadline) {
            fetch_wake(fp, connection);
        } else {
            fp->next_deadline = MIN_OF(fp->next_deadline, deadline);
        }
    }
}

void fetch_send_responses(FastPath *fp) {
    if (fp->now >= fp->next_deadline) {
        wake_expired(fp);
    }
    Connections *woken = &fp->woken_fetchers;
    double slice_ends_at = woken->count > FETCHES_PER_TIME_CHECK ? fp->io->now(fp) + TIME_SLICE_S : INFINITY;
    size_t done = 0;
    while (done < woken->count) {
        Connection *connection = woken->items[done++];
        connection->fetcher->is_woken = false;
        if (!connection->is_returned && !has_failed(fp)) {
            respond_if_due(fp, connection);
        }
        if (done % FETCHES_PER_TIME_CHECK == 0 && fp->io->now(fp) >= slice_ends_at) {
            break;
        }
    }
    woken->count -= done;
    if (woken->count) {
        memmove(woken->items, woken->items + done, woken->count * sizeof *woken->items);
    }
}
