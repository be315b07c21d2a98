/* The partitions that the fast path knows: their table, their segments and commits, and their progress for Python. */
#include "fetch.h"

#include "producers.h"

#include <errno.h>

enum {
    INDEX_INTERVAL = 16 << 10, /* MARKED_EVERY in records/entries.py */
    /* After so many bytes Python takes the progress: a leader's, to check the followers' windows. */
    MAX_UNREPORTED_LEADER_BYTES = 1 << 20,
    MAX_UNREPORTED_FOLLOWER_BYTES = 8 << 20,
    MAX_UNREPORTED_EVENT_BYTES = 8 << 10,
};

static Partition **slot_of(FastPath *fp, int64_t group) {
    Partition **slot = &fp->slots[(uint64_t)group % PARTITION_SLOTS];
    while (*slot && (*slot)->segment.group != group) {
        slot = &(*slot)->next;
    }
    return slot;
}

Partition *partition_find(FastPath *fp, int64_t group) {
    return *slot_of(fp, group);
}

Partition *partition_with_segment(FastPath *fp, const ActiveSegment *segment) {
    Partition **slot = slot_of(fp, segment->group);
    Partition *partition = *slot;
    if (!partition) {
        partition = *slot = allocate_zeroed(sizeof(Partition));
        partition->wake_at = INT64_MAX;
    } else if (partition->segment.term != segment->term) {
        return NULL;
    }
    assert(!partition->unreported.nbytes); /* invariant 1 */
    partition->segment = *segment;
    return partition;
}

static void free_slot(Partition **slot) {
    Partition *partition = *slot;
    *slot = partition->next;
    clear_reference(&partition->producers);
    clear_reference(&partition->last_ends);
    clear_reference(&partition->unreported.unwritten);
    free(partition->unreported.marks.items);
    free(partition->unreported.transaction_events.data);
    free(partition->unreported.awaited_markers.items);
    free(partition->unstable.items);
    free(partition->deferred.batches.data);
    free(partition->batches.items);
    free(partition->readers.items);
    free(partition);
}

void partition_free_if_unused(FastPath *fp, Partition *partition) {
    bool is_listed = partition->is_changed || partition->is_in_turn || partition->deferred.is_listed;
    bool has_clients = partition->pending_acks || partition->readers.count;
    if (!partition->is_attached && !partition->is_readable && !is_listed && !has_clients) {
        free_slot(slot_of(fp, partition->segment.group));
    }
}

void partitions_free(FastPath *fp) {
    for (size_t i = 0; i < PARTITION_SLOTS; i++) {
        while (fp->slots[i]) {
            free_slot(&fp->slots[i]);
        }
    }
}

void partition_mark_changed(FastPath *fp, Partition *partition) {
    if (!partition->is_changed) {
        partition->is_changed = true;
        VECTOR_PUSH(fp->changed, partition);
    }
}

void partition_mark_urgent(FastPath *fp, Partition *partition) {
    partition_mark_changed(fp, partition);
    if (!partition->is_urgent) {
        partition->is_urgent = true;
        VECTOR_PUSH(fp->urgent, partition);
    }
}

void partition_join_turn(FastPath *fp, Partition *partition) {
    assert(partition->is_attached); /* invariant 3 */
    partition_mark_changed(fp, partition);
    if (!partition->is_in_turn) {
        partition->is_in_turn = true;
        partition->turn_offset = partition->segment.end_offset;
        VECTOR_PUSH(fp->in_turn, partition);
    }
}

void partition_stamp(const Partition *partition, uint8_t *batch) {
    store_i64(batch + BATCH_BASE_OFFSET, partition->next_offset);
    store_i32(batch + BATCH_LEADER_EPOCH, partition->segment.term);
}

void partition_record_producer(FastPath *fp, Partition *partition, const uint8_t *batch) {
    Unreported *unreported = &partition->unreported;
    unreported->producers_grown += producers_record(partition->producers, batch, &unreported->transaction_events);
    if (unreported->transaction_events.size >= MAX_UNREPORTED_EVENT_BYTES) {
        partition_mark_urgent(fp, partition);
        fp->needs_python = true;
    }
}

void partition_accept(FastPath *fp, Partition *partition, struct iovec batches, int64_t end_offset) {
    partition_join_turn(fp, partition);
    VECTOR_PUSH(partition->batches, batches);
    partition->next_offset = end_offset;
    partition->capacity -= (int64_t)batches.iov_len;
    partition->turn_bytes += batches.iov_len;
    fp->turn_bytes += batches.iov_len;
}

static void account_for_batch(Partition *partition, const uint8_t *batch) {
    ActiveSegment *segment = &partition->segment;
    assert(batch_base_offset(batch) == segment->end_offset);
    if (segment->size - partition->last_mark >= INDEX_INTERVAL) {
        VECTOR_PUSH(partition->unreported.marks, (IndexMark){segment->size, segment->end_offset, partition->newest_ms});
        partition->last_mark = segment->size;
    }
    if (!batch_is_control(batch)) {
        partition->newest_ms = MAX_OF(partition->newest_ms, batch_newest_timestamp(batch));
    }
    partition->last_position = segment->size;
    partition->last_crc = load_u32(batch + BATCH_CRC);
    partition->unreported.nbytes += batch_size(batch);
    segment->size += batch_size(batch);
    segment->end_offset = batch_end_offset(batch);
}

bool partition_write(FastPath *fp, Partition *partition, const struct iovec *parts, size_t count) {
    int error = fp->io->write(fp, (int)partition->segment.fd, parts, count, partition->segment.size);
    if (error) {
        partition->unreported.write_errno = error;
        partition->is_attached = false;
        partition_mark_urgent(fp, partition);
        fp->needs_python = true;
        if (error != ENOSPC && error != EDQUOT) {
            fp->fatal_errno = error; /* durability rule 3 */
        }
        return false;
    }
    if (!partition->unreported.nbytes) {
        VECTOR_PUSH(fp->appended, partition);
    }
    for (size_t i = 0; i < count; i++) {
        const uint8_t *batches = parts[i].iov_base;
        for (size_t at = 0; at < parts[i].iov_len; at += (size_t)batch_size(batches + at)) {
            account_for_batch(partition, batches + at);
        }
    }
    bool is_watched = partition->is_leader || partition->write_caching;
    if (partition->unreported.nbytes >= (is_watched ? MAX_UNREPORTED_LEADER_BYTES : MAX_UNREPORTED_FOLLOWER_BYTES)) {
        partition_mark_urgent(fp, partition);
        fp->needs_python = true;
    }
    return true;
}

void partition_set_commit(FastPath *fp, Partition *partition, int64_t commit) {
    if (commit > partition->commit) {
        partition->commit = commit;
        fp->acks_may_be_due |= partition->pending_acks > 0;
        transactions_update_stable(partition);
        fetch_wake_readers(fp, partition);
    }
}

void partition_commit(FastPath *fp, Partition *partition, int64_t commit) {
    assert(commit <= partition->next_offset);
    if (commit > partition->commit && commit >= partition->wake_at) {
        partition_mark_urgent(fp, partition);
        fp->needs_python = true;
    }
    if (commit > partition->commit && partition->are_commits_watched && !partition->is_committed) {
        partition_mark_changed(fp, partition); /* so it is not freed during this wait */
        partition->is_committed = true;
        VECTOR_PUSH(fp->committed, partition);
        fp->needs_python = true;
    }
    partition_set_commit(fp, partition, commit);
    transactions_report_committed(fp, partition);
}

/* All of these offsets are of the leader's own term (acknowledgement rule 1). */
void partition_commit_quorum(FastPath *fp, Partition *partition) {
    int64_t descending[MAX_PEERS + 1] = {partition->persisted};
    int voters = 1;
    for (int i = 0; i < partition->peer_count; i++) {
        const PeerState *peer = &partition->peers[i].state;
        if (!peer->is_voter) {
            continue;
        }
        int at = voters++;
        for (; at && descending[at - 1] < peer->match; at--) {
            descending[at] = descending[at - 1];
        }
        descending[at] = peer->match;
    }
    partition_commit(fp, partition, descending[voters / 2]);
}

void partition_acknowledge(FastPath *fp, Partition *partition, int64_t offset) {
    partition->persisted = MAX_OF(partition->persisted, offset);
    if (partition->is_leader) {
        partition_commit_quorum(fp, partition);
    } else {
        replication_queue_reply(fp, partition);
    }
}

PyObject *take_groups(Partitions *partitions) {
    PyObject *groups = PyList_New(0);
    for (size_t i = 0; i < partitions->count; i++) {
        append_new(groups, PyLong_FromLongLong(partitions->items[i]->segment.group));
        partitions->items[i]->is_urgent = partitions->items[i]->is_committed = false;
    }
    partitions->count = 0;
    return groups;
}

static PyObject *new_triple(int64_t first, int64_t second, int64_t third) {
    return Py_BuildValue("(LLL)", (long long)first, (long long)second, (long long)third);
}

static PyObject *list_replies(const Partition *partition) {
    PyObject *replies = PyList_New(0);
    for (int i = 0; i < partition->peer_count; i++) {
        const Peer *peer = &partition->peers[i];
        if (peer->has_replied) {
            append_new(replies, new_triple(peer->state.sender, peer->state.match, peer->state.round));
        }
    }
    return replies;
}

static PyObject *list_marks(const Unreported *unreported) {
    PyObject *marks = PyList_New(0);
    for (size_t i = 0; i < unreported->marks.count; i++) {
        IndexMark mark = unreported->marks.items[i];
        append_new(marks, new_triple(mark.position, mark.offset, mark.newest_ms));
    }
    return marks;
}

PyObject *partition_counters(const Partition *partition) {
    const Unreported *unreported = &partition->unreported;
    return pack_PartitionCounters((PartitionCounters){
        .end_offset = partition->segment.end_offset,
        .commit = partition->commit,
        .nbytes = unreported->nbytes,
        .newest_ms = partition->newest_ms,
        .replies = list_replies(partition),
        .produced = new_triple(unreported->produced_batches, unreported->produced_records, unreported->produced_bytes),
        .fetched = new_triple(unreported->fetches, unreported->fetched_records, unreported->fetched_bytes),
    });
}

PyObject *partition_take_progress(Partition *partition) {
    Unreported taken = partition->unreported;
    partition->unreported = (Unreported){0};
    partition->is_changed = false;
    PyObject *progress = pack_PartitionProgress((PartitionProgress){
        .end_offset = partition->segment.end_offset,
        .nbytes = taken.nbytes,
        .newest_ms = partition->newest_ms,
        .last_position = partition->last_position,
        .last_crc = partition->last_crc,
        .journaled_size = taken.journaled_size,
        .marks = list_marks(&taken),
        .producers_grown = taken.producers_grown,
        .transaction_events = new_bytes(taken.transaction_events.data, taken.transaction_events.size),
        .awaited_markers = transactions_list_awaited(&taken),
        .persisted = partition->persisted,
        .is_deferred = deferred_reaches_end(partition),
        .commit = partition->commit,
        .replies = list_replies(partition),
        .write_errno = taken.write_errno,
        .unwritten = taken.unwritten ? taken.unwritten : new_reference(Py_None),
        .produced_batches = taken.produced_batches,
        .produced_records = taken.produced_records,
        .produced_bytes = taken.produced_bytes,
        .fetches = taken.fetches,
        .fetched_records = taken.fetched_records,
        .fetched_bytes = taken.fetched_bytes,
    });
    for (int i = 0; i < partition->peer_count; i++) {
        partition->peers[i].has_replied = false;
    }
    free(taken.marks.items);
    free(taken.transaction_events.data);
    free(taken.awaited_markers.items);
    return progress;
}

/* The key of a topic is its name, or a zero byte and its id. */
bool find_grant(PyObject *grants, struct iovec name, bool by_id, TopicGrant *grant) {
    uint8_t prefixed_id[1 + TOPIC_ID_SIZE] = {0};
    if (by_id) {
        assert(name.iov_len == TOPIC_ID_SIZE);
        memcpy(prefixed_id + 1, name.iov_base, TOPIC_ID_SIZE);
    }
    PyObject *key = by_id ? new_bytes(prefixed_id, sizeof prefixed_id) : new_bytes(name.iov_base, name.iov_len);
    PyObject *found = key ? PyDict_GetItemWithError(grants, key) : NULL;
    Py_DecRef(key);
    return found && unpack_TopicGrant(found, grant) && bytes_equal(grant->name, name.iov_base, name.iov_len);
}

int64_t granted_group(const TopicGrant *grant, int64_t index) {
    if (index < 0 || index >= PyTuple_Size(grant->groups)) {
        return -1;
    }
    return PyLong_AsLongLong(PyTuple_GetItem(grant->groups, (Py_ssize_t)index));
}
