/* Record batches as the buffers of Arrow's columns. `_native.c` includes this; `nebula/tables/batches.py` says what the functions do, and
   does the same in Python.

   The batches are walked twice: to check and to count, then to fill buffers of exactly that size. Python's lock is held meanwhile, so
   nobody changes them in between. */

enum { OFFSETS, TIMES, HEADER_ENDS, KEYS, VALUES = KEYS + 3, HEADER_NAMES = VALUES + 3, HEADER_VALUES = HEADER_NAMES + 3,
       COLUMN_BUFFERS = HEADER_VALUES + 3 };
enum { CELL_BITS, CELL_ENDS, CELL_BYTES }; /* the three buffers of a column of bytes */
enum { ROWS_DONE, ROWS_COMPRESSED, ROWS_DAMAGED };

typedef struct {
    uint8_t *buffers[COLUMN_BUFFERS]; /* NULL while it counts */
    Py_ssize_t sizes[COLUMN_BUFFERS], rows, headers;
    int64_t behind;
} Columns;
typedef struct { const uint8_t *at, *end; } Cursor;
typedef struct { const uint8_t *bytes; int64_t size; } Cell;

static inline int next_number(Cursor *c, int64_t *number) {
    uint64_t value = 0;
    for (int shift = 0; c->at < c->end; shift += 7) {
        uint8_t byte = *c->at++;
        if (shift == 63 && byte > 1) break;
        value |= (uint64_t)(byte & 0x7f) << shift;
        if (byte < 0x80) { *number = (int64_t)(value >> 1 ^ -(value & 1)); return 1; }
    }
    return 0;
}

static inline int next_cell(Cursor *c, Cell *cell) {
    if (!next_number(c, &cell->size) || cell->size > c->end - c->at) return 0;
    cell->bytes = c->at;
    if (cell->size > 0) c->at += cell->size;
    return 1;
}

static inline void put_end(uint8_t *ends, Py_ssize_t row, Py_ssize_t end) {
    int32_t narrow = (int32_t)end;
    memcpy(ends + 4 * (row + 1), &narrow, 4);
}

static inline void put_cell(Columns *t, int column, Py_ssize_t row, Cell cell) {
    Py_ssize_t at = t->sizes[column + CELL_BYTES], size = cell.size > 0 ? (Py_ssize_t)cell.size : 0;
    t->sizes[column + CELL_BYTES] += size;
    if (!t->buffers[0]) return;
    if (cell.size >= 0) t->buffers[column + CELL_BITS][row >> 3] |= (uint8_t)(1 << (row & 7));
    if (size) memcpy(t->buffers[column + CELL_BYTES] + at, cell.bytes, (size_t)size);
    put_end(t->buffers[column + CELL_ENDS], row, at + size);
}

/* The records of the uncompressed batch at h. Returns 0 if they are damaged. */
static int put_records(Columns *t, const uint8_t *h, Py_ssize_t size, int64_t first, int64_t end) {
    Cursor c = {h + HEADER_SIZE, h + size};
    int32_t count = (int32_t)big_endian(h + 57, 4);
    for (; count > 0; count--) {
        int64_t length, later, place, headers;
        Cell key, value, name, content;
        if (!next_number(&c, &length) || c.at == c.end) return 0;
        c.at++; /* attributes */
        if (!next_number(&c, &later) || !next_number(&c, &place) || !next_cell(&c, &key) || !next_cell(&c, &value)
            || !next_number(&c, &headers) || headers < 0) return 0;
        int64_t offset = (int64_t)(big_endian(h, 8) + (uint64_t)place);
        int wanted = first <= offset && offset < end;
        for (; headers; headers--) {
            if (!next_cell(&c, &name) || !next_cell(&c, &content)) return 0;
            if (!wanted) continue;
            if (name.size < 0) name.size = 0;
            put_cell(t, HEADER_NAMES, t->headers, name);
            put_cell(t, HEADER_VALUES, t->headers++, content);
        }
        if (!wanted) continue;
        put_cell(t, KEYS, t->rows, key);
        put_cell(t, VALUES, t->rows, value);
        if (t->buffers[0]) {
            uint64_t time = h[22] & LOG_APPEND_TIME ? big_endian(h + 35, 8) : big_endian(h + 27, 8) + (uint64_t)later;
            memcpy(t->buffers[OFFSETS] + 8 * t->rows, &offset, 8);
            memcpy(t->buffers[TIMES] + 8 * t->rows, &time, 8);
            put_end(t->buffers[HEADER_ENDS], t->rows, t->headers);
        }
        t->rows++;
    }
    return count == 0;
}

static int put_batches(Columns *t, const uint8_t *h, Py_ssize_t left, int64_t first, int64_t end, int check) {
    while (left >= HEADER_SIZE) {
        int64_t size = (int64_t)(int32_t)big_endian(h + 8, 4) + LENGTH_FROM;
        if (h[16] != 2 || size < HEADER_SIZE) return ROWS_DAMAGED;
        if (size > left) break; /* brokers cut off the last batch */
        if (h[22] & 7) return ROWS_COMPRESSED;
        if (check && crc32c(h + CRC_FROM, (size_t)size - CRC_FROM) != big_endian(h + 17, 4)) return ROWS_DAMAGED;
        if (!(h[22] & CONTROL) && !put_records(t, h, (Py_ssize_t)size, first, end)) return ROWS_DAMAGED;
        t->behind = (int64_t)(big_endian(h, 8) + (uint64_t)(int64_t)(int32_t)big_endian(h + 23, 4) + 1);
        h += size;
        left -= (Py_ssize_t)size;
    }
    return ROWS_DONE;
}

/* New bytes that are written to before anybody sees them. */
static PyObject *unfilled(Py_ssize_t size, uint8_t **bytes) {
    PyObject *made = PyBytes_FromStringAndSize(NULL, size);
    if (made) PyBytes_AsStringAndSize(made, (char **)bytes, &size);
    return made;
}

/* The buffers for what has been counted, as a list; `empty` is made ready to fill them. */
static PyObject *room_for(Columns *counted, Columns *empty) {
    Py_ssize_t *sizes = counted->sizes;
    sizes[OFFSETS] = sizes[TIMES] = 8 * counted->rows;
    sizes[HEADER_ENDS] = 4 * (counted->rows + 1);
    for (int column = KEYS; column < COLUMN_BUFFERS; column += 3) {
        Py_ssize_t cells = column < HEADER_NAMES ? counted->rows : counted->headers;
        sizes[column + CELL_BITS] = (cells + 7) / 8;
        sizes[column + CELL_ENDS] = 4 * (cells + 1);
    }
    PyObject *list = PyList_New(0);
    for (int i = 0; list && i < COLUMN_BUFFERS; i++)
        if (append(list, unfilled(sizes[i], &empty->buffers[i]))) { Py_DecRef(list); list = NULL; }
    if (!list) return NULL;
    put_end(empty->buffers[HEADER_ENDS], -1, 0);
    for (int column = KEYS; column < COLUMN_BUFFERS; column += 3) {
        memset(empty->buffers[column + CELL_BITS], 0, (size_t)sizes[column + CELL_BITS]);
        put_end(empty->buffers[column + CELL_ENDS], -1, 0);
    }
    return list;
}

/* columns(batches, first, end, check) gives (behind, buffers), or None if a batch is compressed or damaged. */
static PyObject *columns(PyObject *self, PyObject *const *args, Py_ssize_t given) {
    (void)self;
    if (given != 4) return PyErr_Format(PyExc_TypeError, "columns() takes 4 arguments, not %zd", given);
    int64_t first = PyLong_AsLongLong(args[1]), end = PyErr_Occurred() ? 0 : PyLong_AsLongLong(args[2]);
    int check = PyErr_Occurred() ? 0 : PyObject_IsTrue(args[3]);
    Py_buffer data;
    if (PyErr_Occurred() || PyObject_GetBuffer(args[0], &data, PyBUF_SIMPLE)) return NULL;
    Columns counted = {.behind = -1}, filled = {.behind = -1};
    PyObject *result = NULL, *list;
    if (data.len > 1 << 29 || put_batches(&counted, data.buf, data.len, first, end, check) != ROWS_DONE) { /* ends have 32 bits */
        Py_IncRef(result = Py_None);
    } else if ((list = room_for(&counted, &filled))) {
        put_batches(&filled, data.buf, data.len, first, end, 0);
        result = Py_BuildValue("(LN)", (long long)filled.behind, list);
    }
    PyBuffer_Release(&data);
    return result;
}

static inline int is_blank(uint8_t c) { return c == ' ' || c == '\n' || c == '\r' || c == '\t'; }

/* Returns the size of the lines, or -1 if the ends do not rise within the bytes. */
static Py_ssize_t put_lines(Py_buffer *ends, Py_buffer *data, uint8_t *out, Py_ssize_t *others, Py_ssize_t *longest) {
    Py_ssize_t size = 0;
    *others = *longest = 0;
    for (Py_ssize_t at = 0; at + 8 <= ends->len; at += 4) {
        int32_t span[2];
        memcpy(span, (uint8_t *)ends->buf + at, 8);
        if (span[0] < 0 || span[1] < span[0] || span[1] > data->len) return -1;
        const uint8_t *p = (uint8_t *)data->buf + span[0], *q = (uint8_t *)data->buf + span[1];
        while (p < q && is_blank(*p)) p++;
        while (p < q && is_blank(q[-1])) q--;
        if (q - p < 2 || *p != '{' || q[-1] != '}') { p = (const uint8_t *)"{}"; q = p + 2; ++*others; }
        Py_ssize_t length = q - p;
        if (length > *longest) *longest = length;
        if (out) {
            uint8_t *line = out + size;
            memcpy(line, p, (size_t)length);
            for (const char *c = "\n\r"; *c; c++)
                for (uint8_t *found = line; (found = __builtin_memchr(found, *c, (size_t)(line + length - found)));) *found = '\t';
            line[length] = '\n';
        }
        size += length + 1;
    }
    return size;
}

/* json_lines(ends, bytes) gives (lines, how many values are no object, the size of the longest line). */
static PyObject *json_lines(PyObject *self, PyObject *const *args, Py_ssize_t given) {
    (void)self;
    if (given != 2) return PyErr_Format(PyExc_TypeError, "json_lines() takes 2 arguments, not %zd", given);
    Py_buffer ends, data;
    if (PyObject_GetBuffer(args[0], &ends, PyBUF_SIMPLE)) return NULL;
    if (PyObject_GetBuffer(args[1], &data, PyBUF_SIMPLE)) { PyBuffer_Release(&ends); return NULL; }
    Py_ssize_t others, longest, size = put_lines(&ends, &data, NULL, &others, &longest);
    uint8_t *out;
    PyObject *made = size < 0 ? PyErr_Format(PyExc_ValueError, "json_lines(): ends beyond the bytes") : unfilled(size, &out);
    if (made) put_lines(&ends, &data, out, &others, &longest);
    PyBuffer_Release(&ends);
    PyBuffer_Release(&data);
    return made ? Py_BuildValue("(Nnn)", made, others, longest) : NULL;
}
