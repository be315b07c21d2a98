/* Makes a turn's writes durable: by one frame of the node's journal, or by syncing the segments. The rules are those of
   `nebula/storage/journal.py`, and `journal_format.py` has the format. Whatever is not synced here is deferred
   (deferred.c, overlap.c), or left to Python. */
#include "fast_path.h"

#include "crc32c.h"

#include <errno.h>

enum {
    BLOCK_SIZE = 4096,
    FRAME_HEADER_SIZE = 32,
    FRAME_CRC_SIZE = 4,
    ENTRY_SIZE = 56,
};

bool sync_begin_wait(FastPath *fp) {
    JournalWriter *journal = &fp->journal;
    journal->nbytes = 0;
    journal->frames = 0;
    journal->has_lease = fp->limits.journal != Py_None;
    if (!journal->has_lease) {
        return true;
    }
    struct iovec repeated;
    if (!unpack_JournalLease(fp->limits.journal, &journal->lease) || !as_bytes(journal->lease.repeated, &repeated)) {
        return false;
    }
    journal->table.size = 0;
    write_bytes(&journal->table, repeated.iov_base, repeated.iov_len);
    return true;
}

/* Earlier bytes of a later turn's partitions may be unsynced now. */
void sync_leave_to_python(FastPath *fp) {
    /* While Python has a sync in flight, the end of that wakes it anyway. */
    fp->needs_python |= fp->limits.max_sync_files >= 0;
    fp->limits.max_sync_files = MIN_OF(fp->limits.max_sync_files, 0);
}

void sync_record(FastPath *fp, size_t size, double seconds) {
    fp->synced_bytes += (int64_t)size;
    histogram_observe(&fp->sync_times, seconds);
    if (seconds >= (double)fp->limits.max_sync_us / 1e6) {
        sync_leave_to_python(fp); /* the disk may be slow, and Python decides whether a thread should wait for it */
    }
}

void journal_write_entry(Buffer *out, const ActiveSegment *segment, size_t size) {
    write_i64(out, segment->group);
    write_i32(out, segment->generation);
    write_i32(out, (int64_t)size);
    write_i64(out, segment->base_term);
    write_i64(out, segment->base_offset);
    write_i64(out, segment->size - (int64_t)size);
    write_i64(out, segment->term);
    write_i64(out, segment->end_offset);
}

/* Fills `journal->parts` with a frame of `length` bytes, and its padding. */
static void encode_frame(JournalWriter *journal, size_t length, size_t padding) {
    static const uint8_t zeros[BLOCK_SIZE];
    const FrameEntry *entries = journal->entries.items;
    Buffer *head = &journal->head;
    head->size = 0;
    buffer_extend(head, FRAME_CRC_SIZE);
    write_i32(head, (int64_t)length);
    write_i64(head, journal->lease.salt);
    write_i64(head, journal->lease.number + journal->frames);
    write_i32(head, (int64_t)journal->entries.count);
    write_i32(head, (int64_t)(journal->table.size / ENTRY_SIZE));
    for (size_t i = 0; i < journal->entries.count; i++) {
        journal_write_entry(head, entries[i].segment, entries[i].size);
    }
    write_bytes(head, journal->table.data, journal->table.size); /* journal rule 5 */
    journal->parts.count = 0;
    VECTOR_PUSH(journal->parts, part_of(head->data, head->size));
    for (size_t i = 0; i < journal->entries.count; i++) {
        if (!entries[i].parts) {
            VECTOR_PUSH(journal->parts, part_of(entries[i].data, entries[i].size));
        }
        for (size_t j = 0; entries[i].parts && j < entries[i].parts->count; j++) {
            VECTOR_PUSH(journal->parts, entries[i].parts->items[j]);
        }
    }
    uint32_t crc = crc32c(0, head->data + FRAME_CRC_SIZE, head->size - FRAME_CRC_SIZE);
    for (size_t i = 1; i < journal->parts.count; i++) {
        crc = crc32c(crc, journal->parts.items[i].iov_base, journal->parts.items[i].iov_len);
    }
    store_i32(head->data, crc);
    assert(total_size(journal->parts.items, journal->parts.count) == length);
    if (padding) {
        VECTOR_PUSH(journal->parts, part_of(zeros, padding)); /* journal rule 4 */
    }
}

bool journal_write_frame(FastPath *fp) {
    JournalWriter *journal = &fp->journal;
    assert(!journal->bytes_in_flight); /* journal rule 4 */
    size_t table_size = journal->entries.count * ENTRY_SIZE;
    size_t length = FRAME_HEADER_SIZE + table_size + journal->table.size;
    for (size_t i = 0; i < journal->entries.count; i++) {
        length += journal->entries.items[i].size;
    }
    size_t padding = -length % BLOCK_SIZE;
    if ((int64_t)(length + padding) > journal->lease.room - journal->nbytes) {
        return false;
    }
    encode_frame(journal, length, padding);
    int64_t position = journal->lease.position + journal->nbytes;
    int error = fp->io->write(fp, (int)journal->lease.fd, journal->parts.items, journal->parts.count, position);
    if (error) { /* a copy-on-write file system needs space even to overwrite */
        fp->fatal_errno = error == ENOSPC || error == EDQUOT ? 0 : error;
        return false;
    }
    journal->nbytes += (int64_t)(length + padding);
    journal->frames++;
    journal->table.size = 0;
    write_bytes(&journal->table, journal->head.data + FRAME_HEADER_SIZE, table_size);
    return true;
}

/* A frame holds only this turn's bytes, so all earlier ones must be durable (rule 1 of the journal). */
static bool are_earlier_bytes_durable(const Partitions *written) {
    for (size_t i = 0; i < written->count; i++) {
        if (written->items[i]->persisted != written->items[i]->turn_offset) {
            return false;
        }
    }
    return true;
}

/* These two return false if nothing was synced, or with a fatal error. */

static bool sync_by_journal(FastPath *fp, const Partitions *written) {
    JournalWriter *journal = &fp->journal;
    journal->entries.count = 0;
    for (size_t i = 0; i < written->count; i++) {
        const Partition *partition = written->items[i];
        VECTOR_PUSH(journal->entries,
                    (FrameEntry){&partition->segment, partition->turn_bytes, &partition->batches, NULL});
    }
    if (!are_earlier_bytes_durable(written) || !journal_write_frame(fp)) {
        return false;
    }
    fp->fatal_errno = fp->io->sync(fp, (int)journal->lease.fd);
    for (size_t i = 0; i < written->count && !fp->fatal_errno; i++) {
        written->items[i]->unreported.journaled_size = written->items[i]->segment.size;
    }
    return !fp->fatal_errno;
}

static bool sync_by_segments(FastPath *fp, const Partitions *written) {
    if ((int64_t)written->count > fp->limits.max_sync_files) {
        return false;
    }
    for (size_t i = 0; written->count > 1 && i < written->count; i++) {
        fp->io->start_writeback((int)written->items[i]->segment.fd);
    }
    for (size_t i = 0; i < written->count && !fp->fatal_errno; i++) {
        fp->fatal_errno = fp->io->sync(fp, (int)written->items[i]->segment.fd);
    }
    return !fp->fatal_errno;
}

bool journal_is_bypassed(const JournalWriter *journal, size_t size, size_t logs) {
    const JournalLease *lease = &journal->lease;
    return !journal->has_lease
           || (int64_t)size >= MAX_OF(lease->bypass_bytes, (int64_t)logs * lease->bypass_bytes_per_log);
}

bool sync_turn(FastPath *fp) {
    Partitions *written = &fp->to_sync;
    size_t size = 0;
    written->count = 0;
    for (size_t i = 0; i < fp->in_turn.count; i++) {
        Partition *partition = fp->in_turn.items[i];
        if (was_written(partition) && !partition->write_caching) {
            VECTOR_PUSH(*written, partition);
            size += partition->turn_bytes;
        }
    }
    if (!size || has_failed(fp)) {
        return false;
    }
    bool is_large = journal_is_bypassed(&fp->journal, size, written->count);
    if (overlap_is_possible(fp)) {
        if (!is_large && (int64_t)(fp->deferred_bytes + size) <= fp->limits.max_deferred_bytes) {
            return false;
        }
        overlap_finish(fp);
    }
    double started_at = fp->io->now(fp);
    bool is_quick = (int64_t)size < fp->limits.max_sync_bytes;
    bool may_sync = is_quick && fp->limits.max_sync_files > 0 && !fp->deferred.count; /* invariant 4 */
    if (!may_sync || has_failed(fp) || !(is_large ? sync_by_segments(fp, written) : sync_by_journal(fp, written))) {
        sync_leave_to_python(fp);
        return false;
    }
    fp->now = fp->io->now(fp);
    sync_record(fp, size, fp->now - started_at);
    return true;
}
