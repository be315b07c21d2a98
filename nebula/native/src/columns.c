/* The input is walked twice: to check and count, then to fill buffers of exactly that size. The GIL is held meanwhile,
   so the input cannot change in between. */
#include "columns.h"

#include "batch.h"

/* The three buffers of a binary column. */
enum {
    CELL_VALIDITY,
    CELL_ENDS,
    CELL_DATA,
    CELL_BUFFERS
};

/* The buffers of the result. */
enum {
    OFFSETS,
    TIMESTAMPS,
    HEADER_ENDS,
    KEYS,
    VALUES = KEYS + CELL_BUFFERS,
    HEADER_NAMES = VALUES + CELL_BUFFERS,
    HEADER_VALUES = HEADER_NAMES + CELL_BUFFERS,
    BUFFER_COUNT = HEADER_VALUES + CELL_BUFFERS,
};

enum {
    MAX_INPUT_SIZE = 1 << 29
}; /* the ends of cells have 32 bits */

typedef struct {
    int64_t first_offset; /* the range of records to take */
    int64_t end_offset;
    bool checks_crc;
    uint8_t *buffers[BUFFER_COUNT]; /* NULL during the first pass */
    size_t sizes[BUFFER_COUNT];
    size_t rows;
    size_t headers;
    int64_t next_offset; /* after the last whole batch; -1 if there is none */
} Columns;

typedef struct {
    const uint8_t *data;
    int64_t size; /* negative for null */
} Cell;

/* A zigzag varint of up to 64 bits. */
static inline bool next_number(Reader *reader, int64_t *number) {
    uint64_t value = 0;
    for (int shift = 0; reader->at < reader->end; shift += 7) {
        uint8_t byte = *reader->at++;
        if (shift == 63 && byte > 1) {
            break;
        }
        value |= (uint64_t)(byte & 0x7f) << shift;
        if (byte < 0x80) {
            *number = (int64_t)((value >> 1) ^ -(value & 1));
            return true;
        }
    }
    return false;
}

static inline bool next_cell(Reader *reader, Cell *cell) {
    if (!next_number(reader, &cell->size)) {
        return false;
    }
    cell->data = read_bytes(reader, MAX_OF(cell->size, 0));
    return !reader->failed;
}

/* Arrow's offsets have one entry more than there are cells, and the first is zero. */
static inline void store_end(uint8_t *ends, size_t cells, size_t end) {
    int32_t narrow = (int32_t)end;
    memcpy(ends + sizeof narrow * cells, &narrow, sizeof narrow);
}

static inline void add_cell(Columns *columns, int column, size_t row, Cell cell) {
    size_t at = columns->sizes[column + CELL_DATA];
    size_t size = (size_t)MAX_OF(cell.size, 0);
    columns->sizes[column + CELL_DATA] += size;
    if (!columns->buffers[OFFSETS]) {
        return;
    }
    if (cell.size >= 0) {
        columns->buffers[column + CELL_VALIDITY][row / 8] |= (uint8_t)(1 << (row % 8));
    }
    memcpy(columns->buffers[column + CELL_DATA] + at, cell.data, size);
    store_end(columns->buffers[column + CELL_ENDS], row + 1, at + size);
}

static inline bool add_headers(Columns *columns, Reader *reader, bool is_wanted) {
    int64_t count;
    if (!next_number(reader, &count) || count < 0) {
        return false;
    }
    for (; count; count--) {
        Cell name, value;
        if (!next_cell(reader, &name) || !next_cell(reader, &value)) {
            return false;
        }
        if (is_wanted) {
            name.size = MAX_OF(name.size, 0);
            add_cell(columns, HEADER_NAMES, columns->headers, name);
            add_cell(columns, HEADER_VALUES, columns->headers, value);
            columns->headers++;
        }
    }
    return true;
}

/* Returns false if the record is corrupt. */
static inline bool add_record(Columns *columns, const uint8_t *batch, Reader *reader) {
    int64_t length, timestamp_delta, offset_delta;
    Cell key, value;
    if (!next_number(reader, &length)) {
        return false;
    }
    read_u8(reader); /* attributes */
    if (!next_number(reader, &timestamp_delta) || !next_number(reader, &offset_delta) || !next_cell(reader, &key)
        || !next_cell(reader, &value)) {
        return false;
    }
    int64_t offset = (int64_t)((uint64_t)batch_base_offset(batch) + (uint64_t)offset_delta);
    bool is_wanted = columns->first_offset <= offset && offset < columns->end_offset;
    if (!add_headers(columns, reader, is_wanted)) {
        return false;
    }
    if (!is_wanted) {
        return true;
    }
    add_cell(columns, KEYS, columns->rows, key);
    add_cell(columns, VALUES, columns->rows, value);
    if (columns->buffers[OFFSETS]) {
        uint64_t timestamp = (uint64_t)batch_base_timestamp(batch) + (uint64_t)timestamp_delta;
        if (batch_attributes(batch) & ATTRIBUTE_LOG_APPEND_TIME) {
            timestamp = (uint64_t)batch_max_timestamp(batch);
        }
        memcpy(columns->buffers[OFFSETS] + sizeof offset * columns->rows, &offset, sizeof offset);
        memcpy(columns->buffers[TIMESTAMPS] + sizeof timestamp * columns->rows, &timestamp, sizeof timestamp);
        store_end(columns->buffers[HEADER_ENDS], columns->rows + 1, columns->headers);
    }
    columns->rows++;
    return true;
}

static bool add_records(Columns *columns, const uint8_t *batch) {
    Reader reader = reader_of(batch + BATCH_HEADER_SIZE, (size_t)batch_size(batch) - BATCH_HEADER_SIZE);
    int32_t left = batch_record_count(batch);
    while (left > 0 && add_record(columns, batch, &reader)) {
        left--;
    }
    return left == 0;
}

/* Returns false if a batch is compressed or corrupt. */
static bool add_batches(Columns *columns, const Py_buffer *input) {
    Py_ssize_t at = 0;
    while (input->len - at >= BATCH_HEADER_SIZE) {
        const uint8_t *batch = (const uint8_t *)input->buf + at;
        if (batch[BATCH_MAGIC] != CURRENT_MAGIC || batch_size(batch) < BATCH_HEADER_SIZE) {
            return false;
        }
        if (batch_size(batch) > input->len - at) {
            break; /* brokers may truncate the last batch */
        }
        if (batch_attributes(batch) & ATTRIBUTE_COMPRESSION || (columns->checks_crc && !batch_has_valid_crc(batch))) {
            return false;
        }
        if (!batch_is_control(batch) && !add_records(columns, batch)) {
            return false;
        }
        columns->next_offset = batch_end_offset(batch);
        at += batch_size(batch);
    }
    return true;
}

/* Returns a list of buffers for what the first pass has counted, and makes `empty` ready to fill them. */
static PyObject *allocate_buffers(Columns *counted, Columns *empty) {
    size_t *sizes = counted->sizes;
    sizes[OFFSETS] = sizeof(int64_t) * counted->rows;
    sizes[TIMESTAMPS] = sizeof(int64_t) * counted->rows;
    sizes[HEADER_ENDS] = sizeof(int32_t) * (counted->rows + 1);
    for (int column = KEYS; column < BUFFER_COUNT; column += CELL_BUFFERS) {
        size_t cells = column < HEADER_NAMES ? counted->rows : counted->headers;
        sizes[column + CELL_VALIDITY] = (cells + 7) / 8;
        sizes[column + CELL_ENDS] = sizeof(int32_t) * (cells + 1);
    }
    PyObject *list = PyList_New(0);
    for (int i = 0; i < BUFFER_COUNT; i++) {
        if (!list || !append_new(list, new_unfilled_bytes(sizes[i], &empty->buffers[i]))) {
            Py_DecRef(list);
            return NULL;
        }
    }
    store_end(empty->buffers[HEADER_ENDS], 0, 0);
    for (int column = KEYS; column < BUFFER_COUNT; column += CELL_BUFFERS) {
        memset(empty->buffers[column + CELL_VALIDITY], 0, sizes[column + CELL_VALIDITY]);
        store_end(empty->buffers[column + CELL_ENDS], 0, 0);
    }
    return list;
}

static PyObject *build_columns(Columns counted, const Py_buffer *input) {
    Columns filled = counted;
    filled.checks_crc = false;
    if (input->len > MAX_INPUT_SIZE || !add_batches(&counted, input)) {
        return new_reference(Py_None);
    }
    PyObject *buffers = allocate_buffers(&counted, &filled);
    if (!buffers) {
        return NULL;
    }
    add_batches(&filled, input);
    return Py_BuildValue("(LN)", (long long)filled.next_offset, buffers);
}

/* columns(batches, first_offset, end_offset, checks_crc) returns (next offset, buffers), or None if a batch is
   compressed or corrupt. */
PYTHON_FUNCTION(columns) {
    Columns columns = {.next_offset = -1};
    if (!check_argument_count("columns", nargs, 4) || !as_integer(args[1], &columns.first_offset)
        || !as_integer(args[2], &columns.end_offset)) {
        return NULL;
    }
    int checks_crc = PyObject_IsTrue(args[3]);
    Py_buffer input;
    if (checks_crc < 0 || PyObject_GetBuffer(args[0], &input, PyBUF_SIMPLE)) {
        return NULL;
    }
    columns.checks_crc = checks_crc;
    PyObject *result = build_columns(columns, &input);
    PyBuffer_Release(&input);
    return result;
}

typedef struct {
    uint8_t *data; /* NULL during the first pass */
    Py_ssize_t size;
    Py_ssize_t non_objects;
    Py_ssize_t max_length;
} Lines;

static inline bool is_whitespace(uint8_t byte) {
    return byte == ' ' || byte == '\n' || byte == '\r' || byte == '\t';
}

static void replace_with_tabs(uint8_t *text, size_t length, uint8_t byte) {
    uint8_t *found = memchr(text, byte, length);
    while (found) {
        *found = '\t';
        found = memchr(found, byte, (size_t)(text + length - found));
    }
}

static void add_line(Lines *lines, const uint8_t *start, const uint8_t *end) {
    while (start < end && is_whitespace(*start)) {
        start++;
    }
    while (start < end && is_whitespace(end[-1])) {
        end--;
    }
    if (end - start < 2 || *start != '{' || end[-1] != '}') {
        start = (const uint8_t *)"{}";
        end = start + 2;
        lines->non_objects++;
    }
    Py_ssize_t length = end - start;
    if (lines->data) {
        uint8_t *line = lines->data + lines->size;
        memcpy(line, start, (size_t)length);
        replace_with_tabs(line, (size_t)length, '\n');
        replace_with_tabs(line, (size_t)length, '\r');
        line[length] = '\n';
    }
    lines->max_length = MAX_OF(lines->max_length, length);
    lines->size += length + 1;
}

/* Returns false unless the ends rise and lie within the values. */
static bool add_lines(Lines *lines, const Py_buffer *ends, const Py_buffer *values) {
    int32_t span[2];
    for (Py_ssize_t at = 0; at + (Py_ssize_t)sizeof span <= ends->len; at += sizeof(int32_t)) {
        memcpy(span, (const uint8_t *)ends->buf + at, sizeof span);
        if (span[0] < 0 || span[1] < span[0] || span[1] > values->len) {
            return false;
        }
        add_line(lines, (const uint8_t *)values->buf + span[0], (const uint8_t *)values->buf + span[1]);
    }
    return true;
}

static PyObject *build_lines(const Py_buffer *ends, const Py_buffer *values) {
    Lines counted = {0};
    Lines filled = {0};
    if (!add_lines(&counted, ends, values)) {
        return PyErr_Format(PyExc_ValueError, "json_lines(): ends beyond the bytes");
    }
    PyObject *text = new_unfilled_bytes((size_t)counted.size, &filled.data);
    if (!text) {
        return NULL;
    }
    add_lines(&filled, ends, values);
    return Py_BuildValue("(Nnn)", text, filled.non_objects, filled.max_length);
}

/* json_lines(ends, values) returns (lines, the number of values that are no object, the longest line's size). */
PYTHON_FUNCTION(json_lines) {
    Py_buffer ends, values;
    if (!check_argument_count("json_lines", nargs, 2) || PyObject_GetBuffer(args[0], &ends, PyBUF_SIMPLE)) {
        return NULL;
    }
    PyObject *result = NULL;
    if (!PyObject_GetBuffer(args[1], &values, PyBUF_SIMPLE)) {
        result = build_lines(&ends, &values);
        PyBuffer_Release(&values);
    }
    PyBuffer_Release(&ends);
    return result;
}
