/* Transactions of a leader: their first batches, their markers, and the last stable offset.

   1. A batch begins a transaction only with a permit, which Python has from the coordinator
      (`coordinators/verified_partitions.py`). The permit records that it was used. Without one, the request is held
      while Python asks for it, and goes to Python if that has not helped.
   2. Python requests markers. One that is fenced, or whose partition cannot take it now, is declined and left to
      Python. Python takes over the wait for a marker's commit whenever it takes the partition's progress.
   3. A transaction limits the last stable offset from its first batch until its marker is committed. */
#include "fast_path.h"

#include "producers.h"

static PyObject *find_by_number(PyObject *dictionary, int64_t number) {
    PyObject *key = dictionary == Py_None ? NULL : PyLong_FromLongLong(number);
    PyObject *found = key ? PyDict_GetItemWithError(dictionary, key) : NULL;
    Py_DecRef(key);
    return found;
}

static bool find_permit(const FastPath *fp, const uint8_t *batch, TransactionPermit *permit) {
    PyObject *found = find_by_number(fp->limits.permits, batch_producer_id(batch));
    return found && unpack_TransactionPermit(found, permit) && permit->epoch == batch_producer_epoch(batch);
}

bool transactions_may_begin(const FastPath *fp, const Partition *partition, struct iovec name, const uint8_t *batch) {
    TransactionPermit permit;
    return find_permit(fp, batch, &permit) && bytes_equal(permit.name, name.iov_base, name.iov_len)
           && find_by_number(permit.groups, partition->segment.group)
           && !producers_has_open_transaction(partition->producers, batch);
}

void transactions_begin(const FastPath *fp, Partition *partition, const uint8_t *batch) {
    TransactionPermit permit;
    PyObject *group = PyLong_FromLongLong(partition->segment.group);
    PyObject *is_used = PyLong_FromLongLong(true);
    if (group && is_used && find_permit(fp, batch, &permit)) {
        PyDict_SetItem(permit.groups, group, is_used);
    }
    Py_DecRef(group);
    Py_DecRef(is_used);
    if (partition->is_readable) {
        int64_t first = batch_base_offset(batch);
        VECTOR_PUSH(partition->unstable, (UnstableTransaction){batch_producer_id(batch), first, INT64_MAX});
        partition->first_unstable = MIN_OF(partition->first_unstable, first);
    }
}

bool transactions_set_unstable(Partition *partition, PyObject *list) {
    partition->unstable.count = 0;
    for (Py_ssize_t i = 0, count = PyList_Size(list); i < count; i++) {
        UnstableTransaction transaction;
        if (!unpack_UnstableTransaction(PyList_GetItem(list, i), &transaction)) {
            return false;
        }
        VECTOR_PUSH(partition->unstable, transaction);
    }
    transactions_update_stable(partition);
    return !PyErr_Occurred();
}

void transactions_update_stable(Partition *partition) {
    size_t kept = 0;
    partition->first_unstable = INT64_MAX;
    for (size_t i = 0; i < partition->unstable.count; i++) {
        UnstableTransaction transaction = partition->unstable.items[i];
        if (transaction.marker_offset >= partition->commit) {
            partition->unstable.items[kept++] = transaction;
            partition->first_unstable = MIN_OF(partition->first_unstable, transaction.first_offset);
        }
    }
    partition->unstable.count = kept;
}

static void end_unstable(Partition *partition, const uint8_t *marker) {
    for (size_t i = 0; i < partition->unstable.count; i++) {
        UnstableTransaction *transaction = &partition->unstable.items[i];
        if (transaction->producer_id == batch_producer_id(marker) && transaction->marker_offset == INT64_MAX) {
            transaction->marker_offset = batch_base_offset(marker);
            if (!marker_is_commit(marker)) {
                partition->aborted_until = batch_end_offset(marker);
            }
        }
    }
}

/* Python's `last_ends` lacks the markers among the unreported events. */
static bool is_coordinator_fenced(const Partition *partition, const uint8_t *marker) {
    int64_t epoch = INT64_MIN;
    if (!events_find_coordinator_epoch(&partition->unreported.transaction_events, batch_producer_id(marker), &epoch)) {
        PyObject *last_end = find_by_number(partition->last_ends, batch_producer_id(marker));
        PyObject *field = last_end ? PyTuple_GetItem(last_end, 0) : NULL;
        if (field) {
            as_integer(field, &epoch);
        }
    }
    return marker_coordinator_epoch(marker) < epoch;
}

/* Python writes the markers of a leader that takes no batches from clients here. */
static bool accepts_marker(const Partition *partition, const uint8_t *marker) {
    return partition && partition->is_attached && partition->is_leader && partition->admission.max_batch_bytes
           && partition->capacity >= TRANSACTION_MARKER_SIZE && batch_is_transaction_marker(marker)
           && !producers_is_fenced(partition->producers, marker) && !is_coordinator_fenced(partition, marker)
           && !PyErr_Occurred();
}

static void take_marker(FastPath *fp, PyObject *tuple, uint8_t *marker) {
    MarkerRequest request;
    struct iovec batch;
    if (!unpack_MarkerRequest(tuple, &request) || !as_bytes(request.batch, &batch)) {
        return;
    }
    Partition *partition = partition_find(fp, request.group);
    if (batch.iov_len != TRANSACTION_MARKER_SIZE || !accepts_marker(partition, batch.iov_base)) {
        VECTOR_PUSH(fp->marker_results, (MarkerResult){request.number, false});
        fp->needs_python = true;
        return;
    }
    memcpy(marker, batch.iov_base, TRANSACTION_MARKER_SIZE);
    partition_stamp(partition, marker);
    partition_record_producer(fp, partition, marker);
    end_unstable(partition, marker);
    partition_accept(fp, partition, part_of(marker, TRANSACTION_MARKER_SIZE), batch_end_offset(marker));
    VECTOR_PUSH(partition->unreported.awaited_markers, (AwaitedMarker){request.number, batch_end_offset(marker)});
}

void transactions_take_markers(FastPath *fp) {
    Py_ssize_t count = fp->limits.markers == Py_None ? 0 : PyList_Size(fp->limits.markers);
    if (count <= 0) {
        return;
    }
    fp->marker_batches.size = 0;
    uint8_t *batches = buffer_extend(&fp->marker_batches, (size_t)count * TRANSACTION_MARKER_SIZE);
    for (Py_ssize_t i = 0; i < count && !has_failed(fp); i++) {
        take_marker(fp, PyList_GetItem(fp->limits.markers, i), batches + i * TRANSACTION_MARKER_SIZE);
    }
}

void transactions_report_committed(FastPath *fp, Partition *partition) {
    size_t kept = 0;
    for (size_t i = 0; i < partition->unreported.awaited_markers.count; i++) {
        AwaitedMarker marker = partition->unreported.awaited_markers.items[i];
        if (marker.end_offset <= partition->commit) {
            VECTOR_PUSH(fp->marker_results, (MarkerResult){marker.number, true});
            fp->needs_python = true;
        } else {
            partition->unreported.awaited_markers.items[kept++] = marker;
        }
    }
    partition->unreported.awaited_markers.count = kept;
}

PyObject *transactions_take_results(FastPath *fp) {
    PyObject *results = PyList_New(0);
    for (size_t i = 0; i < fp->marker_results.count; i++) {
        append_new(results, pack_MarkerResult(fp->marker_results.items[i]));
    }
    fp->marker_results.count = 0;
    return results;
}

PyObject *transactions_list_awaited(const Unreported *unreported) {
    PyObject *markers = PyList_New(0);
    for (size_t i = 0; i < unreported->awaited_markers.count; i++) {
        append_new(markers, pack_AwaitedMarker(unreported->awaited_markers.items[i]));
    }
    return markers;
}
