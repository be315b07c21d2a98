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

/* Byte positions in a transaction event. Its kind is the type of a marker, or EVENT_BEGIN. */
enum {
    EVENT_PRODUCER_ID = 0,
    EVENT_OFFSET = 8,
    EVENT_COORDINATOR_EPOCH = 16,
    EVENT_KIND = 20,
    EVENT_SIZE = 21,
};

enum {
    EVENT_BEGIN = 2,
    NO_SEQUENCE = -1,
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

static bool is_open(ProducerRow row) {
    return row.data && row.data[ROW_ENTRY_COUNT] & IN_TRANSACTION;
}

/* A new row with the last `kept` bytes of the old one, and an entry for the batch. */
static PyObject *next_row(ProducerRow old, size_t kept, const uint8_t *batch) {
    bool is_marker = batch_is_control(batch);
    bool in_transaction = batch_is_transactional(batch) && !is_marker;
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
    int64_t last_sequence = (first_sequence + batch_last_offset_delta(batch)) & SEQUENCE_MASK;
    store_i32(entry + ENTRY_FIRST_SEQUENCE, is_marker ? NO_SEQUENCE : first_sequence);
    store_i32(entry + ENTRY_LAST_SEQUENCE, is_marker ? NO_SEQUENCE : last_sequence);
    store_i64(entry + ENTRY_END_OFFSET, batch_end_offset(batch));
    store_i32(entry + ENTRY_TERM, batch_leader_epoch(batch));
    return bytes;
}

/* A marker without a new epoch keeps the producer's sequence numbers, and its place in the dictionary. */
static void close_transaction(PyObject *producers, PyObject *key, ProducerRow old, const uint8_t *marker) {
    uint8_t *row;
    PyObject *bytes = new_unfilled_bytes(old.size, &row);
    if (bytes) {
        memcpy(row, old.data, old.size);
        store_i64(row + ROW_TIMESTAMP, batch_max_timestamp(marker));
        row[ROW_ENTRY_COUNT] &= (uint8_t)~IN_TRANSACTION;
        PyDict_SetItem(producers, key, bytes);
    }
    Py_DecRef(bytes);
}

static int64_t update_row(PyObject *producers, PyObject *key, ProducerRow old, const uint8_t *batch) {
    bool keeps_epoch = old.data && batch_producer_epoch(batch) <= load_i16(old.data + ROW_EPOCH);
    if (keeps_epoch && batch_is_control(batch)) {
        close_transaction(producers, key, old, batch);
        return 0;
    }
    size_t kept = keeps_epoch ? MIN_OF(old.size - ROW_HEADER_SIZE, (MAX_ENTRIES - 1) * ENTRY_SIZE) : 0;
    PyObject *row = next_row(old, kept, batch);
    /* Deleting first moves the producer to the end: the dictionary is in order of use. */
    if (row && (!old.data || !PyDict_DelItem(producers, key))) {
        PyDict_SetItem(producers, key, row);
    }
    Py_DecRef(row);
    int64_t size = (int64_t)(ROW_HEADER_SIZE + kept + ENTRY_SIZE);
    return old.data ? size - (int64_t)old.size : size + DICTIONARY_OVERHEAD;
}

static void add_event(Buffer *events, const uint8_t *batch) {
    bool is_marker = batch_is_control(batch);
    uint8_t *event = buffer_extend(events, EVENT_SIZE);
    store_i64(event + EVENT_PRODUCER_ID, batch_producer_id(batch));
    store_i64(event + EVENT_OFFSET, batch_base_offset(batch));
    store_i32(event + EVENT_COORDINATOR_EPOCH, is_marker ? marker_coordinator_epoch(batch) : 0);
    event[EVENT_KIND] = is_marker ? marker_is_commit(batch) : EVENT_BEGIN;
}

int64_t producers_record(PyObject *producers, const uint8_t *batch, Buffer *events) {
    if (batch_producer_id(batch) < 0 || (batch_is_control(batch) && !batch_is_transactional(batch))) {
        return 0;
    }
    PyObject *key = PyLong_FromLongLong(batch_producer_id(batch));
    ProducerRow old = find_by_key(producers, key);
    if (batch_is_control(batch) || (batch_is_transactional(batch) && !is_open(old))) {
        add_event(events, batch);
    }
    int64_t grown = PyErr_Occurred() ? 0 : update_row(producers, key, old, batch);
    Py_DecRef(key);
    return grown;
}

bool events_find_coordinator_epoch(const Buffer *events, int64_t producer_id, int64_t *epoch) {
    for (size_t end = events->size; end; end -= EVENT_SIZE) {
        const uint8_t *event = events->data + end - EVENT_SIZE;
        if (event[EVENT_KIND] != EVENT_BEGIN && load_i64(event + EVENT_PRODUCER_ID) == producer_id) {
            *epoch = load_i32(event + EVENT_COORDINATOR_EPOCH);
            return true;
        }
    }
    return false;
}

bool producers_is_fenced(PyObject *producers, const uint8_t *batch) {
    if (batch_producer_id(batch) < 0 || batch_producer_epoch(batch) < 0) {
        return true;
    }
    ProducerRow row = find_row(producers, batch);
    return row.data && batch_producer_epoch(batch) < load_i16(row.data + ROW_EPOCH);
}

bool producers_has_open_transaction(PyObject *producers, const uint8_t *batch) {
    return is_open(find_row(producers, batch));
}

bool producers_in_transaction(PyObject *producers, const uint8_t *batch) {
    if (batch_producer_id(batch) < 0) {
        return false;
    }
    ProducerRow row = find_row(producers, batch);
    return is_open(row) && load_i16(row.data + ROW_EPOCH) == batch_producer_epoch(batch);
}

bool producers_is_next(PyObject *producers, const uint8_t *batch) {
    ProducerRow row = find_row(producers, batch);
    if (!row.data) {
        return !PyErr_Occurred() && batch_base_sequence(batch) == 0;
    }
    if (is_open(row) && !batch_is_transactional(batch)) {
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
    Buffer events = {0};
    Py_ssize_t at = 0;
    while (at < run.len && !PyErr_Occurred()) {
        const uint8_t *batch = (const uint8_t *)run.buf + at;
        int64_t size = run.len - at < BATCH_HEADER_SIZE ? 0 : batch_size(batch);
        if (size < BATCH_HEADER_SIZE || size > run.len - at) {
            PyErr_Format(PyExc_ValueError, "remember(): no whole batch at %zd", at);
            break;
        }
        grown += producers_record(args[1], batch, &events);
        at += size;
    }
    PyBuffer_Release(&run);
    PyObject *result =
        PyErr_Occurred() ? NULL : Py_BuildValue("(LN)", (long long)grown, new_bytes(events.data, events.size));
    free(events.data);
    return result;
}
