#include "producers.h"

#include "batch.h"

/* Byte positions in a producer's row, and in each of the entries for its latest batches that follow. */
enum {
    ROW_PRODUCER_ID = 0,
    ROW_EPOCH = 8,
    ROW_TIMESTAMP = 10,
    ROW_ENTRY_COUNT = 18,
    ROW_HEADER_SIZE = 19,
};

enum {
    ENTRY_FIRST_SEQUENCE = 0,
    ENTRY_LAST_SEQUENCE = 4,
    ENTRY_END_OFFSET = 8,
    ENTRY_TERM = 16,
    ENTRY_SIZE = 20,
};

enum {
    MAX_ENTRIES = 5,
    IN_TRANSACTION = 0x80, /* a flag in the entry count */
    DICTIONARY_OVERHEAD = 150,
    SEQUENCE_MASK = 0x7fffffff,
};

typedef struct {
    const uint8_t *data; /* NULL for an unknown producer; valid until the dictionary changes */
    size_t size;
} ProducerRow;

static ProducerRow find_by_key(PyObject *producers, PyObject *key) {
    PyObject *found = key ? PyDict_GetItemWithError(producers, key) : NULL;
    struct iovec row;
    if (!found || !as_bytes(found, &row)) {
        return (ProducerRow){NULL, 0};
    }
    if (row.iov_len < ROW_HEADER_SIZE + ENTRY_SIZE) {
        PyErr_Format(PyExc_ValueError, "a producer's row has only %zu bytes", row.iov_len);
        return (ProducerRow){NULL, 0};
    }
    return (ProducerRow){row.iov_base, row.iov_len};
}

static ProducerRow find_row(PyObject *producers, const uint8_t *batch) {
    PyObject *key = PyLong_FromLongLong(batch_producer_id(batch));
    ProducerRow row = find_by_key(producers, key);
    Py_DecRef(key);
    return row;
}

/* A new row with the last `kept` bytes of the old one, and an entry for the batch. */
static PyObject *next_row(ProducerRow old, size_t kept, const uint8_t *batch, bool in_transaction) {
    uint8_t *row;
    PyObject *bytes = new_unfilled_bytes(ROW_HEADER_SIZE + kept + ENTRY_SIZE, &row);
    if (!bytes) {
        return NULL;
    }
    store_i64(row + ROW_PRODUCER_ID, batch_producer_id(batch));
    store_i16(row + ROW_EPOCH, batch_producer_epoch(batch));
    store_i64(row + ROW_TIMESTAMP, batch_max_timestamp(batch));
    row[ROW_ENTRY_COUNT] = (uint8_t)((kept / ENTRY_SIZE + 1) | (in_transaction ? IN_TRANSACTION : 0));
    if (kept) {
        memcpy(row + ROW_HEADER_SIZE, old.data + old.size - kept, kept);
    }
    uint8_t *entry = row + ROW_HEADER_SIZE + kept;
    int64_t first_sequence = batch_base_sequence(batch);
    store_i32(entry + ENTRY_FIRST_SEQUENCE, first_sequence);
    store_i32(entry + ENTRY_LAST_SEQUENCE, (first_sequence + batch_last_offset_delta(batch)) & SEQUENCE_MASK);
    store_i64(entry + ENTRY_END_OFFSET, batch_end_offset(batch));
    store_i32(entry + ENTRY_TERM, batch_leader_epoch(batch));
    return bytes;
}

int64_t producers_record(PyObject *producers, const uint8_t *batch, bool in_transaction) {
    PyObject *key = PyLong_FromLongLong(batch_producer_id(batch));
    ProducerRow old = find_by_key(producers, key);
    size_t kept = 0;
    if (old.data && batch_producer_epoch(batch) <= load_i16(old.data + ROW_EPOCH)) {
        kept = MIN_OF(old.size - ROW_HEADER_SIZE, (MAX_ENTRIES - 1) * ENTRY_SIZE);
    }
    PyObject *row = PyErr_Occurred() ? NULL : next_row(old, kept, batch, in_transaction);
    /* Deleting first moves the producer to the end: the dictionary is in order of use. */
    if (row && (!old.data || !PyDict_DelItem(producers, key))) {
        PyDict_SetItem(producers, key, row);
    }
    Py_DecRef(row);
    Py_DecRef(key);
    int64_t size = (int64_t)(ROW_HEADER_SIZE + kept + ENTRY_SIZE);
    return old.data ? size - (int64_t)old.size : size + DICTIONARY_OVERHEAD;
}

bool producers_in_transaction(PyObject *producers, const uint8_t *batch) {
    if (batch_producer_id(batch) < 0) {
        return false;
    }
    ProducerRow row = find_row(producers, batch);
    return row.data && row.data[ROW_ENTRY_COUNT] & IN_TRANSACTION
           && load_i16(row.data + ROW_EPOCH) == batch_producer_epoch(batch);
}

bool producers_is_next(PyObject *producers, const uint8_t *batch) {
    ProducerRow row = find_row(producers, batch);
    if (!row.data) {
        return !PyErr_Occurred() && batch_base_sequence(batch) == 0;
    }
    if (row.data[ROW_ENTRY_COUNT] & IN_TRANSACTION && !batch_is_transactional(batch)) {
        return false;
    }
    int16_t epoch = load_i16(row.data + ROW_EPOCH);
    if (batch_producer_epoch(batch) != epoch) {
        return batch_producer_epoch(batch) > epoch && batch_base_sequence(batch) == 0;
    }
    int64_t last_sequence = load_i32(row.data + row.size - ENTRY_SIZE + ENTRY_LAST_SEQUENCE);
    return batch_base_sequence(batch) == ((last_sequence + 1) & SEQUENCE_MASK);
}

/* See `remember` in reference.py. */
PYTHON_FUNCTION(remember) {
    Py_buffer run;
    if (!check_argument_count("remember", nargs, 2) || PyObject_GetBuffer(args[0], &run, PyBUF_SIMPLE)) {
        return NULL;
    }
    int64_t grown = 0;
    Py_ssize_t at = 0;
    while (at < run.len && !PyErr_Occurred()) {
        const uint8_t *batch = (const uint8_t *)run.buf + at;
        int64_t size = run.len - at < BATCH_HEADER_SIZE ? 0 : batch_size(batch);
        if (size < BATCH_HEADER_SIZE || size > run.len - at) {
            PyErr_Format(PyExc_ValueError, "remember(): no whole batch at %zd", at);
            break;
        }
        if (batch_producer_id(batch) >= 0 && !batch_is_control(batch)) {
            grown += producers_record(args[1], batch, false);
        }
        at += size;
    }
    PyBuffer_Release(&run);
    return PyErr_Occurred() ? NULL : PyLong_FromLongLong(grown);
}
