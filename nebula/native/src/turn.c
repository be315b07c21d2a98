/* A wait consists of turns. This file has the order of a turn, and the report at the end of a wait. */
#include "fetch.h"

enum {
    MAX_PARTS_PER_WRITE = 256,
    GATHER_BELOW = 8 << 10, /* smaller batches are copied together; larger ones are sent and written where they are */
};

void histogram_observe(Histogram *histogram, double seconds) {
    int bucket = 0;
    if (seconds > 30) {
        bucket = HISTOGRAM_BUCKETS - 1;
    } else if (seconds >= 1e-6) {
        bucket = 64 - __builtin_clzll((uint64_t)(seconds * 1e6) | 1);
    }
    histogram->counts[bucket]++;
    histogram->seconds[bucket] += seconds;
}

static void send_responses(FastPath *fp) {
    produce_send_responses(fp);
    fetch_send_responses(fp);
}

static bool should_gather(const Partition *partition) {
    size_t count = partition->batches.count;
    return partition->is_leader && count > 1
           && (count > MAX_PARTS_PER_WRITE || partition->turn_bytes < count * GATHER_BELOW);
}

static void gather_small_batches(FastPath *fp) {
    size_t size = 0;
    for (size_t i = 0; i < fp->in_turn.count; i++) {
        size += should_gather(fp->in_turn.items[i]) ? fp->in_turn.items[i]->turn_bytes : 0;
    }
    fp->gathered.size = 0;
    uint8_t *to = buffer_extend(&fp->gathered, size);
    for (size_t i = 0; i < fp->in_turn.count; i++) {
        Partition *partition = fp->in_turn.items[i];
        if (!should_gather(partition)) {
            continue;
        }
        struct iovec whole = part_of(to, partition->turn_bytes);
        for (size_t j = 0; j < partition->batches.count; j++) {
            struct iovec batch = partition->batches.items[j];
            memcpy(to, batch.iov_base, batch.iov_len);
            to += batch.iov_len;
        }
        partition->batches.items[0] = whole;
        partition->batches.count = 1;
    }
}

/* A leader's batches may leave before they are on its own disk (durability rule 2). */
static void replicate_accepted(FastPath *fp) {
    for (size_t i = 0; i < fp->in_turn.count; i++) {
        if (fp->in_turn.items[i]->is_leader) {
            replication_queue_append(fp, fp->in_turn.items[i]);
        }
    }
    replication_flush(fp);
}

static void write_accepted(FastPath *fp) {
    for (size_t i = 0; i < fp->in_turn.count; i++) {
        Partition *partition = fp->in_turn.items[i];
        const Parts *batches = &partition->batches;
        if (!partition->is_leader || has_failed(fp)) {
            continue; /* a follower's batches were written when they arrived */
        }
        if (!partition_write(fp, partition, batches->items, batches->count) && !has_failed(fp)) {
            partition->unreported.unwritten = join_parts(batches->items, batches->count, 0);
        }
    }
}

/* Counts what is durable. The rest is deferred, or Python syncs it (invariant 4). */
static void acknowledge(FastPath *fp, Partition *partition, bool is_synced) {
    if (!was_written(partition) || has_failed(fp)) {
        return;
    }
    if (partition->write_caching || is_synced) {
        partition_acknowledge(fp, partition, partition->segment.end_offset);
    }
    if (partition->write_caching || !(is_synced || deferred_add(fp, partition))) {
        partition_mark_urgent(fp, partition);
    }
}

void turn_end(FastPath *fp) {
    gather_small_batches(fp);
    replicate_accepted(fp);
    send_responses(fp); /* those that replies have made due need not wait for this turn's sync */
    write_accepted(fp);
    bool is_synced = sync_turn(fp);
    for (size_t i = 0; i < fp->in_turn.count; i++) {
        Partition *partition = fp->in_turn.items[i];
        acknowledge(fp, partition, is_synced);
        partition->is_in_turn = false;
        partition->batches.count = 0;
        partition->turn_bytes = 0;
    }
    fp->in_turn.count = 0;
    fp->turn_bytes = 0;
    replication_flush(fp);
    overlap_continue(fp);
    send_responses(fp);
}

/* The caller's list keeps the batches alive. */
static void take_submission(FastPath *fp, PyObject *tuple) {
    Submission submission;
    struct iovec batches;
    if (!unpack_Submission(tuple, &submission) || !as_bytes(submission.batches, &batches)) {
        return;
    }
    Partition *partition = partition_find(fp, submission.group);
    bool is_open = partition && partition->is_attached && partition->is_leader && !partition->is_in_turn;
    int64_t end_offset =
        is_open && batches.iov_len ? end_of_batches(partition, batches.iov_base, (int64_t)batches.iov_len) : -1;
    if (end_offset < 0) {
        PyErr_Format(PyExc_ValueError, "the submitted batches do not continue the log of an attached leader");
        return;
    }
    partition_accept(fp, partition, batches, end_offset);
    partition->capacity = submission.capacity;
}

static void take_submissions(FastPath *fp) {
    PyObject *submissions = fp->limits.submissions;
    Py_ssize_t count = submissions == Py_None ? 0 : PyList_Size(submissions);
    for (Py_ssize_t i = 0; i < count && !has_failed(fp); i++) {
        take_submission(fp, PyList_GetItem(submissions, i));
    }
}

bool wait_begin(FastPath *fp, const IoOps *io, PyObject *limits) {
    if (fp->fatal_errno) {
        PyErr_Format(PyExc_ValueError, "the fast path has failed");
        return false;
    }
    if (!unpack_WaitLimits(limits, &fp->limits) || !sync_begin_wait(fp) || !(fp->leftovers = PyList_New(0))) {
        return false;
    }
    fp->thread = PyThread_get_thread_ident();
    fp->io = io;
    fp->wait_number++;
    fp->needs_python = false;
    fp->now = io->now(fp);
    fp->started_at = fp->now;
    fp->synced_bytes = 0;
    fp->committed_bytes = 0;
    deferred_acknowledge(fp);
    send_responses(fp); /* those that Python's commits and syncs have made due */
    take_submissions(fp);
    transactions_take_markers(fp);
    return true;
}

static PyObject *take_heard(Connections *heard) {
    PyObject *rows = PyList_New(0);
    for (size_t i = 0; i < heard->count; i++) {
        Connection *connection = heard->items[i];
        append_new(rows, Py_BuildValue("(Ld)", (long long)connection->sender, connection->heard_at));
        connection->heard_at = 0;
    }
    heard->count = 0;
    return rows;
}

/* Returns the mean and the count of each bucket that is not empty. */
static PyObject *take_histogram(Histogram *histogram) {
    PyObject *rows = PyList_New(0);
    for (int i = 0; i < HISTOGRAM_BUCKETS; i++) {
        int64_t count = histogram->counts[i];
        if (count) {
            append_new(rows, Py_BuildValue("(dL)", histogram->seconds[i] / (double)count, (long long)count));
        }
    }
    *histogram = (Histogram){0};
    return rows;
}

PyObject *wait_end(FastPath *fp) {
    if (fp->in_turn.count) { /* the wait had no turn for its submissions (invariant 8) */
        turn_end(fp);
    }
    fp->needs_python = true;
    overlap_continue(fp);
    if (fp->journal.bytes_in_flight) {
        overlap_end_frame(fp);
        send_responses(fp);
    }
    PyObject *leftovers = fp->leftovers;
    fp->leftovers = NULL;
    PyObject *report = pack_WaitReport((WaitReport){
        .changed = take_groups(&fp->changed),
        .appended = take_groups(&fp->appended),
        .urgent = take_groups(&fp->urgent),
        .committed = take_groups(&fp->committed),
        .leftovers = leftovers,
        .markers = transactions_take_results(fp),
        .heard = take_heard(&fp->heard),
        .produce_times = take_histogram(&fp->produce_times),
        .fetch_times = take_histogram(&fp->fetch_times),
        .sync_times = take_histogram(&fp->sync_times),
        .synced_bytes = fp->synced_bytes,
        .deferred_bytes = (int64_t)fp->deferred_bytes,
        .keeps_deferred = fp->deferred_bytes && overlap_is_possible(fp),
        .has_resumed = fp->resumed.count > 0,
        .journal_bytes = fp->journal.nbytes,
        .journal_frames = fp->journal.frames,
        .journal_table = new_bytes(fp->journal.table.data, fp->journal.frames ? fp->journal.table.size : 0),
        .fatal_errno = fp->fatal_errno,
        .next_deadline = fp->next_deadline,
        .uncommitted = fp->uncommitted,
        .committed_bytes = fp->committed_bytes,
    });
    if (!report) {
        fp->fatal_errno = -1;
    }
    return report;
}
