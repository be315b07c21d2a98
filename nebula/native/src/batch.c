#include "batch.h"

#include "crc32c.h"

int64_t batch_newest_timestamp(const uint8_t *batch) {
    if (batch_attributes(batch) & (ATTRIBUTE_LOG_APPEND_TIME | ATTRIBUTE_DELETE_HORIZON)) {
        return batch_max_timestamp(batch);
    }
    return MAX_OF(batch_base_timestamp(batch), batch_max_timestamp(batch));
}

bool batch_has_valid_crc(const uint8_t *batch) {
    size_t covered = (size_t)batch_size(batch) - BATCH_ATTRIBUTES;
    return crc32c(0, batch + BATCH_ATTRIBUTES, covered) == load_u32(batch + BATCH_CRC);
}

/* Compares byte for byte with the markers that leaders write. */
bool batch_is_transaction_marker(const uint8_t *batch) {
    /* Record length, attributes, timestamp delta, offset delta, key length, key version, high byte of the type. */
    static const uint8_t before_type[] = {0x20, 0, 0, 0, 0x08, 0, 0, 0};
    enum {
        COMMIT = 1,
        ENCODED_VALUE_LENGTH = 12
    };
    if (batch_size(batch) != TRANSACTION_MARKER_SIZE
        || batch_attributes(batch) != (ATTRIBUTE_CONTROL | ATTRIBUTE_TRANSACTIONAL) || batch_offset_count(batch) != 1
        || batch_record_count(batch) != 1) {
        return false;
    }
    const uint8_t *record = batch + BATCH_HEADER_SIZE;
    uint8_t type = record[sizeof before_type];
    uint8_t value_length = record[sizeof before_type + 1];
    uint8_t header_count = batch[TRANSACTION_MARKER_SIZE - 1];
    return !memcmp(record, before_type, sizeof before_type) && type <= COMMIT && value_length == ENCODED_VALUE_LENGTH
           && header_count == 0;
}

bool batch_continues_log(const uint8_t *batch, int64_t available, int64_t offset, int64_t term) {
    if (available < BATCH_HEADER_SIZE || batch_size(batch) < BATCH_HEADER_SIZE) {
        return false;
    }
    return batch_size(batch) <= available && batch_base_offset(batch) == offset && batch_leader_epoch(batch) == term
           && batch[BATCH_MAGIC] == CURRENT_MAGIC && batch_offset_count(batch) > 0 && batch_has_valid_crc(batch);
}

static bool records_have_keys(const uint8_t *batch, struct iovec data, int64_t oldest_ms) {
    int64_t base_ms = batch_base_timestamp(batch);
    if (base_ms < 0 || batch_max_timestamp(batch) < base_ms) {
        return false;
    }
    int64_t span_ms = batch_max_timestamp(batch) - base_ms;
    int64_t largest_delta = -1;
    Reader records = reader_of(data.iov_base, data.iov_len);
    for (int32_t left = batch_record_count(batch); left > 0; left--) {
        int64_t length = read_varint(&records);
        const uint8_t *start = read_bytes(&records, length);
        if (records.failed) {
            return false;
        }
        Reader record = reader_of(start, (size_t)length);
        read_u8(&record); /* attributes */
        int64_t delta = read_varint(&record);
        read_varint(&record); /* offset delta */
        int64_t key_length = read_varint(&record);
        if (record.failed || key_length < 0 || delta > span_ms || base_ms + delta < MAX_OF(0, oldest_ms)) {
            return false;
        }
        largest_delta = MAX_OF(largest_delta, delta);
    }
    return is_read_completely(&records) && largest_delta == span_ms;
}

bool batch_has_keys(const uint8_t *batch, int64_t oldest_ms, PyObject *decompress) {
    struct iovec data = part_of(batch + BATCH_HEADER_SIZE, (size_t)batch_size(batch) - BATCH_HEADER_SIZE);
    int codec = batch_attributes(batch) & ATTRIBUTE_COMPRESSION;
    if (!codec) {
        return records_have_keys(batch, data, oldest_ms);
    }
    if (decompress == Py_None || PyErr_Occurred()) {
        return false;
    }
    PyObject *plain = PyObject_CallFunction(decompress, "iN", codec, new_bytes(data.iov_base, data.iov_len));
    bool has_keys = plain && plain != Py_None && as_bytes(plain, &data) && records_have_keys(batch, data, oldest_ms);
    Py_DecRef(plain);
    return has_keys;
}

static PyObject *follow(const uint8_t *data, Py_ssize_t size, int64_t offset, int64_t term, int64_t mark_interval) {
    Py_ssize_t at = 0;
    Py_ssize_t last_batch = -1;
    Py_ssize_t batches = 0;
    Py_ssize_t idempotent_batches = 0;
    int64_t newest_ms = -1;
    int64_t next_mark = mark_interval ? mark_interval : size;
    PyObject *marks = PyList_New(0);
    while (marks && size - at >= BATCH_HEADER_SIZE) {
        const uint8_t *batch = data + at;
        if (batch_is_control(batch) || batch_is_transactional(batch)
            || !batch_continues_log(batch, size - at, offset, term)) {
            break;
        }
        if (at >= next_mark) {
            if (!append_new(marks, Py_BuildValue("(nLL)", at, (long long)offset, (long long)newest_ms))) {
                clear_reference(&marks);
            }
            next_mark = at + mark_interval;
        }
        newest_ms = MAX_OF(newest_ms, batch_newest_timestamp(batch));
        idempotent_batches += batch_producer_id(batch) >= 0;
        batches++;
        offset = batch_end_offset(batch);
        last_batch = at;
        at += batch_size(batch);
    }
    if (!marks) {
        return NULL;
    }
    return Py_BuildValue("(nLLnnnN)", at, (long long)offset, (long long)newest_ms, last_batch, batches,
                         idempotent_batches, marks);
}

/* See `follow` in reference.py. */
PYTHON_FUNCTION(follow) {
    int64_t offset, term, mark_interval;
    Py_buffer run;
    if (!check_argument_count("follow", nargs, 4) || !as_integer(args[1], &offset) || !as_integer(args[2], &term)
        || !as_integer(args[3], &mark_interval) || PyObject_GetBuffer(args[0], &run, PyBUF_SIMPLE)) {
        return NULL;
    }
    PyObject *result = follow(run.buf, run.len, offset, term, mark_interval);
    PyBuffer_Release(&run);
    return result;
}

/* See `verify` in reference.py. */
PYTHON_FUNCTION(verify) {
    int64_t offset, term;
    Py_buffer run;
    if (!check_argument_count("verify", nargs, 3) || !as_integer(args[1], &offset) || !as_integer(args[2], &term)
        || PyObject_GetBuffer(args[0], &run, PyBUF_SIMPLE)) {
        return NULL;
    }
    Py_ssize_t at = 0;
    while (run.len - at >= BATCH_HEADER_SIZE) {
        const uint8_t *batch = (const uint8_t *)run.buf + at;
        if (batch_size(batch) < BATCH_HEADER_SIZE || batch_size(batch) > run.len - at
            || batch_base_offset(batch) != offset || batch[BATCH_MAGIC] != CURRENT_MAGIC
            || !batch_continues_term(batch, term) || !batch_has_valid_crc(batch)) {
            break;
        }
        offset = batch_end_offset(batch);
        term = batch_leader_epoch(batch);
        at += batch_size(batch);
    }
    PyBuffer_Release(&run);
    return Py_BuildValue("(nLL)", at, (long long)offset, (long long)term);
}
