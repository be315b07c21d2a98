/* Record batches: the fields of the header, and the checks that need no state. `nebula/records/batch.py` describes the
   format. The accessors require BATCH_HEADER_SIZE readable bytes. */
#pragma once
#include "bytes.h"

/* Byte positions in the header. */
enum {
    BATCH_BASE_OFFSET = 0,
    BATCH_LENGTH = 8,
    BATCH_LEADER_EPOCH = 12,
    BATCH_MAGIC = 16,
    BATCH_CRC = 17,
    BATCH_ATTRIBUTES = 21,
    BATCH_LAST_OFFSET_DELTA = 23,
    BATCH_BASE_TIMESTAMP = 27,
    BATCH_MAX_TIMESTAMP = 35,
    BATCH_PRODUCER_ID = 43,
    BATCH_PRODUCER_EPOCH = 51,
    BATCH_BASE_SEQUENCE = 53,
    BATCH_RECORD_COUNT = 57,
    BATCH_HEADER_SIZE = 61,
};

/* Bits of the attributes. */
enum {
    ATTRIBUTE_COMPRESSION = 0x07,
    ATTRIBUTE_LOG_APPEND_TIME = 0x08,
    ATTRIBUTE_TRANSACTIONAL = 0x10,
    ATTRIBUTE_CONTROL = 0x20,
    ATTRIBUTE_DELETE_HORIZON = 0x40,
};

enum {
    CURRENT_MAGIC = 2,
    LAST_COMPRESSION_CODEC = 4,
    TRANSACTION_MARKER_SIZE = 78, /* of the control batch that ends a transaction (nebula/records/control.py) */
};

#define DEFINE_BATCH_FIELD(name, bits, position)                     \
    static inline int##bits##_t batch_##name(const uint8_t *batch) { \
        return load_i##bits(batch + (position));                     \
    }

DEFINE_BATCH_FIELD(base_offset, 64, BATCH_BASE_OFFSET)
DEFINE_BATCH_FIELD(leader_epoch, 32, BATCH_LEADER_EPOCH)
DEFINE_BATCH_FIELD(attributes, 16, BATCH_ATTRIBUTES)
DEFINE_BATCH_FIELD(last_offset_delta, 32, BATCH_LAST_OFFSET_DELTA)
DEFINE_BATCH_FIELD(base_timestamp, 64, BATCH_BASE_TIMESTAMP)
DEFINE_BATCH_FIELD(max_timestamp, 64, BATCH_MAX_TIMESTAMP)
DEFINE_BATCH_FIELD(producer_id, 64, BATCH_PRODUCER_ID)
DEFINE_BATCH_FIELD(producer_epoch, 16, BATCH_PRODUCER_EPOCH)
DEFINE_BATCH_FIELD(base_sequence, 32, BATCH_BASE_SEQUENCE)
DEFINE_BATCH_FIELD(record_count, 32, BATCH_RECORD_COUNT)

/* The size of the whole batch according to its header. The length counts from the leader epoch on. */
static inline int64_t batch_size(const uint8_t *batch) {
    return (int64_t)load_i32(batch + BATCH_LENGTH) + BATCH_LEADER_EPOCH;
}

/* The number of offsets that the batch covers. A term marker covers none. */
static inline int64_t batch_offset_count(const uint8_t *batch) {
    return (int64_t)batch_last_offset_delta(batch) + 1;
}

/* The offset after the last record. It wraps around for a corrupt base offset. */
static inline int64_t batch_end_offset(const uint8_t *batch) {
    return (int64_t)((uint64_t)batch_base_offset(batch) + (uint64_t)batch_offset_count(batch));
}

static inline bool batch_is_control(const uint8_t *batch) {
    return batch_attributes(batch) & ATTRIBUTE_CONTROL;
}

static inline bool batch_is_transactional(const uint8_t *batch) {
    return batch_attributes(batch) & ATTRIBUTE_TRANSACTIONAL;
}

/* The largest timestamp of the records. */
int64_t batch_newest_timestamp(const uint8_t *batch);

/* These two require the whole batch. */
bool batch_has_valid_crc(const uint8_t *batch);
bool batch_is_transaction_marker(const uint8_t *batch);

/* Fields of a whole transaction marker, counted from its end: compaction may lengthen the timestamp before them. */
static inline bool marker_is_commit(const uint8_t *marker) {
    return marker[batch_size(marker) - 9];
}

static inline int32_t marker_coordinator_epoch(const uint8_t *marker) {
    return load_i32(marker + batch_size(marker) - 5);
}

/* Whether the header's term may follow `term`: only a term marker has a higher one. The checksum does not cover it. */
static inline bool batch_continues_term(const uint8_t *batch, int64_t term) {
    if (batch_offset_count(batch) > 0) {
        return batch_leader_epoch(batch) == term;
    }
    return batch_offset_count(batch) == 0 && batch_is_control(batch) && batch_leader_epoch(batch) > term;
}

/* Whether the `available` bytes begin with a whole, valid batch that continues a log at `offset` in `term`. */
bool batch_continues_log(const uint8_t *batch, int64_t available, int64_t offset, int64_t term);

/* Whether every record of a whole batch has a key and a timestamp from `oldest_ms` on, and the header has the largest
   timestamp. Compacted topics require this (nebula/cluster/admission.py). `decompress` is that of WaitLimits. */
bool batch_has_keys(const uint8_t *batch, int64_t oldest_ms, PyObject *decompress);

PYTHON_FUNCTION(follow);
PYTHON_FUNCTION(verify);
