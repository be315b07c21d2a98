/* Overlapped syncs, for a disk whose syncs take milliseconds. The turns continue while a thread syncs a frame of the
   journal, and their batches are deferred to the next frame (deferred.c). Rules:

   1. A frame is in flight only during a wait, whose end blocks until the frame is durable. So to Python these are syncs
      in place, and one that hangs stops the node's heartbeats.
   2. A frame has all deferred batches, and each partition's earlier bytes are durable (journal rule 1). If no such
   frame can be written, or the batches are large enough to bypass the journal, Python syncs the batches.
   3. A wait that is about to end leaves its deferred batches to the next one, unless it has had no frame yet. */
#include "fast_path.h"

bool overlap_is_possible(const FastPath *fp) {
    return fp->limits.overlaps_syncs && fp->journal.has_lease && fp->limits.max_sync_files > 0;
}

/* Fills the journal's `entries`. Returns false if that would break rule 2. */
static bool list_entries(FastPath *fp) {
    fp->journal.entries.count = 0;
    for (size_t i = 0; i < fp->deferred.count; i++) {
        const Partition *partition = fp->deferred.items[i];
        const Buffer *batches = &partition->deferred.batches;
        if (!partition->is_attached || !batches->size || batch_base_offset(batches->data) != partition->persisted) {
            return false;
        }
        VECTOR_PUSH(fp->journal.entries,
                    (FrameEntry){&partition->deferred.segment, batches->size, NULL, batches->data});
    }
    return true;
}

static void begin_frame(FastPath *fp) {
    if (journal_is_bypassed(&fp->journal, fp->deferred_bytes, fp->deferred.count) || !list_entries(fp)
        || !journal_write_frame(fp)) {
        sync_leave_to_python(fp);
        return;
    }
    fp->fatal_errno = fp->io->begin_sync(fp, (int)fp->journal.lease.fd);
    fp->journal.bytes_in_flight = fp->fatal_errno ? 0 : fp->deferred_bytes;
    deferred_mark_framed(fp);
}

void overlap_end_frame(FastPath *fp) {
    size_t size = fp->journal.bytes_in_flight;
    if (!size) {
        return;
    }
    double seconds = 0;
    int error = fp->io->end_sync(fp, (int)fp->journal.lease.fd, &seconds);
    fp->journal.bytes_in_flight = 0;
    fp->journal.has_sync_ended = false;
    fp->fatal_errno = fp->fatal_errno ? fp->fatal_errno : error;
    if (!has_failed(fp)) {
        fp->now = fp->io->now(fp);
        sync_record(fp, size, seconds);
        deferred_mark_synced(fp);
        deferred_acknowledge(fp);
    }
}

void overlap_continue(FastPath *fp) {
    if (fp->journal.has_sync_ended) {
        overlap_end_frame(fp);
    }
    if (!fp->deferred_bytes || fp->journal.bytes_in_flight || has_failed(fp)) {
        return;
    }
    if (!overlap_is_possible(fp)) { /* without a lease a round of Python's is in flight, and its end wakes Python */
        fp->needs_python |= fp->journal.has_lease;
    } else if (!fp->needs_python || !fp->journal.frames) { /* rule 3 */
        begin_frame(fp);
    }
}

void overlap_finish(FastPath *fp) {
    overlap_end_frame(fp);
    if (fp->deferred_bytes && overlap_is_possible(fp) && !has_failed(fp)) {
        begin_frame(fp);
        overlap_end_frame(fp);
    }
}
