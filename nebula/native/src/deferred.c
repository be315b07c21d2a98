/* Batches that are written to their segments, and wait for a frame of the journal that a thread syncs. The fast path
   keeps turning meanwhile. It writes the frame itself (overlap.c), or on a very slow disk Python does, whose work for a
   frame does not depend on its partitions.

   A batch is *deferred* in `deferred_add`, *framed* when it is written to the journal, and *synced* when that frame is
   durable. Then `deferred_acknowledge` acknowledges it. Rules:

   1. Earlier bytes of the partition that are not deferred are Python's. They are in an earlier sync round or in the
      same frame, because Python puts all its waiting writes into a frame with deferred batches.
   2. A partition is forgotten here when it is detached, when a batch of it cannot be deferred, and when its batches
   bypass the journal. Python then syncs all its bytes. So no frame gets batches that a truncation has removed. */
#include "fast_path.h"

static void drop_batches(FastPath *fp, Deferred *deferred) {
    fp->deferred_bytes -= deferred->batches.size;
    free(deferred->batches.data);
    deferred->batches = (Buffer){0};
}

bool deferred_forget(FastPath *fp, Partition *partition) {
    bool was_listed = partition->deferred.is_listed;
    if (was_listed) {
        VECTOR_REMOVE(fp->deferred, partition);
        drop_batches(fp, &partition->deferred);
        partition->deferred = (Deferred){0};
    }
    return was_listed;
}

bool deferred_add(FastPath *fp, Partition *partition) {
    Deferred *deferred = &partition->deferred;
    if (partition->unreported.is_left_to_python
        || (int64_t)(fp->deferred_bytes + partition->turn_bytes) > fp->limits.max_deferred_bytes) {
        deferred_forget(fp, partition);
        partition->unreported.is_left_to_python = true;
        return false;
    }
    if (!deferred->is_listed) {
        deferred->is_listed = true;
        VECTOR_PUSH(fp->deferred, partition);
    }
    for (size_t i = 0; i < partition->batches.count; i++) {
        write_bytes(&deferred->batches, partition->batches.items[i].iov_base, partition->batches.items[i].iov_len);
    }
    deferred->segment = partition->segment;
    fp->deferred_bytes += partition->turn_bytes;
    return true;
}

bool deferred_reaches_end(const Partition *partition) {
    return partition->deferred.is_listed && partition->deferred.segment.end_offset == partition->segment.end_offset;
}

void deferred_mark_framed(FastPath *fp) {
    for (size_t i = 0; i < fp->deferred.count; i++) {
        Partition *partition = fp->deferred.items[i];
        Deferred *deferred = &partition->deferred;
        assert(!deferred->framed_offset); /* journal rule 4 */
        if (deferred->batches.size) {
            deferred->framed_offset = deferred->segment.end_offset;
            partition->unreported.journaled_size = deferred->segment.size;
            partition_mark_changed(fp, partition);
            drop_batches(fp, deferred);
        }
    }
}

void deferred_mark_synced(FastPath *fp) {
    for (size_t i = 0; i < fp->deferred.count; i++) {
        Deferred *deferred = &fp->deferred.items[i]->deferred;
        deferred->synced_offset = MAX_OF(deferred->synced_offset, deferred->framed_offset);
        deferred->framed_offset = 0;
    }
}

void deferred_acknowledge(FastPath *fp) {
    size_t kept = 0;
    for (size_t i = 0; i < fp->deferred.count; i++) {
        Partition *partition = fp->deferred.items[i];
        Deferred *deferred = &partition->deferred;
        if (deferred->synced_offset && partition->is_attached) {
            partition_mark_changed(fp, partition);
            partition_acknowledge(fp, partition, deferred->synced_offset);
            deferred->is_listed = deferred->synced_offset < deferred->segment.end_offset;
            deferred->synced_offset = 0;
        }
        if (deferred->is_listed) {
            fp->deferred.items[kept++] = partition;
        }
    }
    fp->deferred.count = kept;
    replication_flush(fp);
}

/* deferred_entries(fast_path) returns a DeferredEntries with the batches that are in no frame yet. */
PYTHON_FUNCTION(deferred_entries) {
    FastPath *fp = fast_path_argument("deferred_entries", args, nargs, 1);
    uint8_t *to;
    PyObject *data = fp ? new_unfilled_bytes(fp->deferred_bytes, &to) : NULL;
    if (!data) {
        return NULL;
    }
    Buffer table = {0};
    for (size_t i = 0; i < fp->deferred.count; i++) {
        const Deferred *deferred = &fp->deferred.items[i]->deferred;
        if (deferred->batches.size) {
            journal_write_entry(&table, &deferred->segment, deferred->batches.size);
            memcpy(to, deferred->batches.data, deferred->batches.size);
            to += deferred->batches.size;
        }
    }
    PyObject *entries =
        pack_DeferredEntries((DeferredEntries){.table = new_bytes(table.data, table.size), .data = data});
    free(table.data);
    return entries;
}

/* deferred_framed(fast_path): those batches are in the frame in flight. Returns the groups that have progress to
   report, and had none before. */
PYTHON_FUNCTION(deferred_framed) {
    FastPath *fp = fast_path_argument("deferred_framed", args, nargs, 1);
    if (!fp) {
        return NULL;
    }
    deferred_mark_framed(fp);
    return take_groups(&fp->changed);
}

/* deferred_synced(fast_path): that frame is durable. */
PYTHON_FUNCTION(deferred_synced) {
    FastPath *fp = fast_path_argument("deferred_synced", args, nargs, 1);
    if (!fp) {
        return NULL;
    }
    deferred_mark_synced(fp);
    return new_reference(Py_None);
}

/* deferred_leave(fast_path, group) returns whether the partition had deferred batches, which Python has to sync now.
   It stays attached. */
PYTHON_FUNCTION(deferred_leave) {
    FastPath *fp = fast_path_argument("deferred_leave", args, nargs, 2);
    int64_t group;
    if (!fp || !as_integer(args[1], &group)) {
        return NULL;
    }
    Partition *partition = partition_find(fp, group);
    return PyLong_FromLongLong(partition && deferred_forget(fp, partition));
}
