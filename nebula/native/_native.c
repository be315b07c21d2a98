/* The kernel in C: the same functions as in `reference.py`, whose docstrings say what they do.

   Bytes go in, and numbers and bytes come out. No pointer outlives a call. Each length is compared with the bytes that are there before
   anything is read. Nothing here does I/O. `lanes.c` and `wait.c` are compiled as parts of this file. */
#include "stable_abi.h"

enum { HEADER_SIZE = 61, LENGTH_FROM = 12, CRC_FROM = 21, CODEC = 0x07, LOG_APPEND_TIME = 0x08, TRANSACTIONAL = 0x10, CONTROL = 0x20, HORIZON = 0x40 };

/* Loads of a known size are one instruction each. A loop over bytes stays a loop in -O2, and the checksum would take eighteen times as long. */
#if __BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__
#define LITTLE_64(v) (v)
#define BIG(bits, v) __builtin_bswap##bits(v)
#else
#define LITTLE_64(v) __builtin_bswap64(v)
#define BIG(bits, v) (v)
#endif

/* The number in 1, 2, 4 or 8 bytes. */
static inline uint64_t big_endian(const uint8_t *p, int bytes) {
    uint64_t eight; uint32_t four; uint16_t two;
    switch (bytes) {
    case 8: memcpy(&eight, p, 8); return BIG(64, eight);
    case 4: memcpy(&four, p, 4); return BIG(32, four);
    case 2: memcpy(&two, p, 2); return BIG(16, two);
    default: return *p;
    }
}

static inline uint64_t little_endian(const uint8_t *p) {
    uint64_t value;
    memcpy(&value, p, 8);
    return LITTLE_64(value);
}

static inline void put(uint8_t *p, uint64_t value, int bytes) {
    for (; bytes--; value >>= 8) p[bytes] = (uint8_t)value;
}

/* Append a new object to a list, which keeps it. Returns 0, or 1 with an exception. */
static int append(PyObject *list, PyObject *made) {
    int failed = !made || PyList_Append(list, made);
    if (made) Py_DecRef(made);
    return failed;
}

/* ── CRC-32C ── */

static uint32_t table[8][256];

static void make_table(void) {
    for (uint32_t i = 0; i < 256; i++) {
        uint32_t c = i;
        for (int bit = 0; bit < 8; bit++) c = c & 1 ? c >> 1 ^ 0x82f63b78u : c >> 1;
        table[0][i] = c;
    }
    for (int t = 1; t < 8; t++)
        for (int i = 0; i < 256; i++) table[t][i] = table[t - 1][i] >> 8 ^ table[0][table[t - 1][i] & 255];
}

static uint32_t crc_by_table(uint32_t c, const uint8_t *p, size_t n) {
    for (; n >= 8; n -= 8, p += 8) {
        uint64_t v = little_endian(p) ^ c;
        c = table[7][v & 255] ^ table[6][v >> 8 & 255] ^ table[5][v >> 16 & 255] ^ table[4][v >> 24 & 255]
          ^ table[3][v >> 32 & 255] ^ table[2][v >> 40 & 255] ^ table[1][v >> 48 & 255] ^ table[0][v >> 56];
    }
    while (n--) c = c >> 8 ^ table[0][(c ^ *p++) & 255];
    return c;
}

static uint32_t (*crc)(uint32_t, const uint8_t *, size_t) = crc_by_table;

/* The processor's instruction for eight bytes has a latency of three cycles, so three lanes of bytes are summed side by side. A lane's sum
   then moves over the bytes of the next lane, as if those were zeros: `moved` has what that makes of each byte of a sum. */
#if defined(__x86_64__)
#include <cpuid.h>
#if defined(__clang__) && __clang_major__ >= 14
#define WITH_INSTRUCTION __attribute__((target("sse4.2,crc32")))
#else
#define WITH_INSTRUCTION __attribute__((target("sse4.2")))
#endif
#define CRC_OF_8(c, v) ((uint32_t)__builtin_ia32_crc32di(c, v))
#define CRC_OF_1(c, v) __builtin_ia32_crc32qi(c, v)
static int has_instruction(void) {
    unsigned a, b, c = 0, d;
    return __get_cpuid(1, &a, &b, &c, &d) && c & bit_SSE4_2;
}
#elif defined(__aarch64__)
#define WITH_INSTRUCTION
static inline uint32_t CRC_OF_8(uint32_t c, uint64_t v) {
    __asm__(".arch_extension crc\n\tcrc32cx %w0, %w0, %x1" : "+r"(c) : "r"(v));
    return c;
}
static inline uint32_t CRC_OF_1(uint32_t c, uint8_t v) {
    __asm__(".arch_extension crc\n\tcrc32cb %w0, %w0, %w1" : "+r"(c) : "r"(v));
    return c;
}
#ifdef __linux__
extern unsigned long getauxval(unsigned long);
static int has_instruction(void) { return getauxval(16 /* AT_HWCAP */) >> 7 & 1; }
#else
static int has_instruction(void) { return 1; }
#endif
#endif

#ifdef WITH_INSTRUCTION
enum { LANE = 1024 };
static uint32_t moved[4][256];

static void make_moved(void) {
    static const uint8_t zeros[LANE];
    for (int byte = 0; byte < 4; byte++)
        for (uint32_t i = 0; i < 256; i++) moved[byte][i] = i & (i - 1)
            ? moved[byte][i & (i - 1)] ^ moved[byte][i & -i] : i ? crc_by_table(i << 8 * byte, zeros, LANE) : 0;
}

static inline uint32_t move(uint32_t c) {
    return moved[0][c & 255] ^ moved[1][c >> 8 & 255] ^ moved[2][c >> 16 & 255] ^ moved[3][c >> 24];
}

WITH_INSTRUCTION static uint32_t crc_by_instruction(uint32_t c, const uint8_t *p, size_t n) {
    for (; n >= 3 * LANE; n -= 3 * LANE, p += 3 * LANE) {
        uint32_t second = 0, third = 0;
        for (int i = 0; i < LANE; i += 8) {
            c = CRC_OF_8(c, little_endian(p + i));
            second = CRC_OF_8(second, little_endian(p + LANE + i));
            third = CRC_OF_8(third, little_endian(p + 2 * LANE + i));
        }
        c = move(move(c) ^ second) ^ third;
    }
    for (; n >= 8; n -= 8, p += 8) c = CRC_OF_8(c, little_endian(p));
    while (n--) c = CRC_OF_1(c, *p++);
    return c;
}
#endif

static uint32_t crc32c(const uint8_t *p, size_t n) { return ~crc(~0u, p, n); }

/* ── batches in a log ── */

/* Is it a whole batch that covers offsets and has the right checksum, that continues a log there? So many bytes are `left`. */
static int is_next(const uint8_t *h, int64_t left, int64_t offset, int64_t term) {
    int64_t size = left < HEADER_SIZE ? 0 : (int64_t)(int32_t)big_endian(h + 8, 4) + LENGTH_FROM;
    return size >= HEADER_SIZE && size <= left && (int64_t)big_endian(h, 8) == offset && (int32_t)big_endian(h + 12, 4) == term
        && h[16] == 2 && (int32_t)big_endian(h + 23, 4) >= 0 && crc32c(h + CRC_FROM, size - CRC_FROM) == big_endian(h + 17, 4);
}

static int64_t newest_of(const uint8_t *h) {
    int64_t first_ms = big_endian(h + 27, 8), last_ms = big_endian(h + 35, 8);
    return last_ms < first_ms && !(h[22] & (LOG_APPEND_TIME | HORIZON)) ? first_ms : last_ms;
}

static PyObject *follow(PyObject *self, PyObject *const *args, Py_ssize_t given) {
    (void)self;
    if (given != 4) return PyErr_Format(PyExc_TypeError, "follow() takes 4 arguments, not %zd", given);
    int64_t offset = PyLong_AsLongLong(args[1]), term = PyLong_AsLongLong(args[2]), every = PyLong_AsLongLong(args[3]);
    Py_buffer run;
    if (PyErr_Occurred() || PyObject_GetBuffer(args[0], &run, PyBUF_SIMPLE)) return NULL;
    const uint8_t *bytes = run.buf;
    Py_ssize_t at = 0, last = -1, count = 0, numbered = 0;
    int64_t newest = -1, due = every ? every : run.len;
    PyObject *marks = PyList_New(0);
    while (marks && run.len - at >= HEADER_SIZE) {
        const uint8_t *h = bytes + at;
        int64_t size = (int64_t)(int32_t)big_endian(h + 8, 4) + LENGTH_FROM, delta = (int32_t)big_endian(h + 23, 4);
        if (h[22] & (TRANSACTIONAL | CONTROL) || !is_next(h, run.len - at, offset, term)) break;
        if (at >= due) {
            if (append(marks, Py_BuildValue("(nLL)", at, (long long)offset, (long long)newest))) { Py_DecRef(marks); marks = NULL; break; }
            due = at + every;
        }
        if (newest_of(h) > newest) newest = newest_of(h);
        numbered += (int64_t)big_endian(h + 43, 8) >= 0;
        offset += delta + 1, last = at, at += size, count++;
    }
    PyBuffer_Release(&run);
    return marks ? Py_BuildValue("(nLLnnnN)", at, (long long)offset, (long long)newest, last, count, numbered, marks) : NULL;
}

/* ── idempotent producers ── */

/* What is remembered of a producer: its id, epoch, largest timestamp and number of batches, and for each batch its first and last sequence
   number, the offset behind it and its term. */
enum { PRODUCER = 19, BATCH = 20, KEPT = 5, IN_TRANSACTION = 0x80, OVERHEAD = 150 };

/* The row of a producer, borrowed; NULL if it is not known, or with an exception. */
static PyObject *known_row(PyObject *producers, PyObject *number, char **bytes, Py_ssize_t *size) {
    PyObject *row = PyDict_GetItemWithError(producers, number);
    if (!row || PyBytes_AsStringAndSize(row, bytes, size)) return NULL;
    if (*size < PRODUCER + BATCH) return PyErr_Format(PyExc_ValueError, "a producer's row of %zd bytes", *size);
    return row;
}

/* Note a stamped batch, perhaps one of an open transaction. Returns by how many bytes the rows have grown; with an exception it may be anything. */
static int64_t note(PyObject *producers, const uint8_t *h, int in_transaction) {
    int64_t last_ms = big_endian(h + 35, 8), end = big_endian(h, 8) + (int32_t)big_endian(h + 23, 4) + 1;
    int epoch = (int16_t)big_endian(h + 51, 2);
    uint32_t first = (uint32_t)big_endian(h + 53, 4), delta = (uint32_t)big_endian(h + 23, 4);
    PyObject *number = PyLong_FromLongLong((long long)big_endian(h + 43, 8));
    if (!number) return 0;
    char *had; Py_ssize_t size = 0, older = 0;
    PyObject *known = known_row(producers, number, &had, &size), *row = NULL;
    if (!PyErr_Occurred()) {
        if (known && epoch <= (int16_t)big_endian((uint8_t *)had + 8, 2)) {
            older = size - PRODUCER;
            if (older > (KEPT - 1) * BATCH) older = (KEPT - 1) * BATCH;
        }
        row = PyBytes_FromStringAndSize(NULL, PRODUCER + older + BATCH);
    }
    if (row) {
        char *start; Py_ssize_t whole;
        PyBytes_AsStringAndSize(row, &start, &whole);
        uint8_t *out = (uint8_t *)start;
        memcpy(out, h + 43, 8); memcpy(out + 8, h + 51, 2); put(out + 10, last_ms, 8);
        out[18] = (uint8_t)((older / BATCH + 1) | (in_transaction ? IN_TRANSACTION : 0));
        if (older) memcpy(out + PRODUCER, had + size - older, older);
        out += PRODUCER + older;
        put(out, first, 4); put(out + 4, (first + delta) & 0x7fffffffu, 4); put(out + 8, end, 8); memcpy(out + 16, h + 12, 4);
        if (!known || !PyDict_DelItem(producers, number)) PyDict_SetItem(producers, number, row);  /* it is the last now */
        Py_DecRef(row);
    }
    Py_DecRef(number);
    return PRODUCER + older + BATCH + (known ? -size : OVERHEAD);
}

static PyObject *remember(PyObject *self, PyObject *const *args, Py_ssize_t given) {
    (void)self;
    if (given != 2) return PyErr_Format(PyExc_TypeError, "remember() takes 2 arguments, not %zd", given);
    Py_buffer run;
    if (PyObject_GetBuffer(args[0], &run, PyBUF_SIMPLE)) return NULL;
    const uint8_t *bytes = run.buf;
    int64_t grown = 0;
    for (Py_ssize_t at = 0; at < run.len && !PyErr_Occurred();) {
        const uint8_t *h = bytes + at;
        int64_t size = run.len - at < HEADER_SIZE ? 0 : (int64_t)(int32_t)big_endian(h + 8, 4) + LENGTH_FROM;
        if (size < HEADER_SIZE || size > run.len - at) { PyErr_Format(PyExc_ValueError, "remember(): no whole batch at %zd", at); break; }
        if ((int64_t)big_endian(h + 43, 8) >= 0 && !(h[22] & CONTROL)) grown += note(args[1], h, 0);
        at += size;
    }
    PyBuffer_Release(&run);
    return PyErr_Occurred() ? NULL : PyLong_FromLongLong(grown);
}

/* ── everyday publishes, for `lanes.c` ── */

enum { LOWEST = 7, FLEXIBLE = 9, BY_ID = 13, HIGHEST = 13, MOST_BATCHES = 64, MAX_RECORDS = 1 << 17, PER_BYTE = 4 };

/* What the lane of a partition takes, which may be records with keys only. */
typedef struct { PyObject *producers; int64_t offset, term, log_start, room, most_bytes, oldest_ms, latest_ms, grown; int keyed; } Run;
typedef struct { int32_t index; Run *run; const uint8_t *batch; Py_ssize_t size; int64_t base; } Row;
typedef struct { const uint8_t *name; Py_ssize_t size; int rows; } Topic;
/* `who` is its bytes from the client id to the transactional id, and `transaction` the length of that: -1 if it has none. */
typedef struct {
    int version, topics, rows; const uint8_t *correlation_id, *who; int64_t who_size, transaction; Topic topic[MOST_BATCHES]; Row row[MOST_BATCHES];
} Request;

/* What is left of a frame. A read behind its end yields 0, and `cut` is set. */
typedef struct { const uint8_t *at, *end; int cut; } Frame;

static uint64_t next(Frame *frame, int bytes) {
    if (frame->end - frame->at < bytes) { frame->cut = 1; return 0; }
    frame->at += bytes;
    return big_endian(frame->at - bytes, bytes);
}

/* A length or a number of elements; null is -1, or less. */
static int64_t count_of(Frame *frame, int compact) {
    if (!compact) return (int32_t)next(frame, 4);
    uint64_t number = 0;
    for (int shift = 0; shift < 35; shift += 7) {
        uint64_t byte = next(frame, 1);
        number |= (byte & 0x7f) << shift;
        if (byte < 0x80) return (int64_t)number - 1;
    }
    return -2;
}

static const uint8_t *skip(Frame *frame, int64_t bytes) {
    if (frame->cut || bytes < 0 || bytes > frame->end - frame->at) { frame->cut = 1; return frame->at; }
    frame->at += bytes;
    return frame->at - bytes;
}

static const char *row_of_producer(PyObject *producers, const uint8_t *h, Py_ssize_t *size) {
    PyObject *number = PyLong_FromLongLong((long long)big_endian(h + 43, 8));
    char *had;
    PyObject *known = number ? known_row(producers, number, &had, size) : NULL;
    if (number) Py_DecRef(number);
    return known ? had : NULL;
}

/* Has the producer of a batch a transaction open in the batch's epoch? The first batch of a transaction is not everyday. */
static int is_in_transaction(PyObject *producers, const uint8_t *h) {
    Py_ssize_t size;
    const char *had = (int64_t)big_endian(h + 43, 8) >= 0 ? row_of_producer(producers, h, &size) : NULL;
    return had && had[PRODUCER - 1] & IN_TRANSACTION && !memcmp(had + 8, h + 51, 2);
}

/* Does a batch come right behind the last one of its producer? An unknown producer may begin anywhere. */
static int continues(PyObject *producers, const uint8_t *h) {
    Py_ssize_t size;
    const char *had = row_of_producer(producers, h, &size);
    if (!had) return !PyErr_Occurred();
    if (had[PRODUCER - 1] & IN_TRANSACTION && !(h[22] & TRANSACTIONAL)) return 0;
    int before = (int16_t)big_endian((uint8_t *)had + 8, 2), epoch = (int16_t)big_endian(h + 51, 2);
    uint32_t first = (uint32_t)big_endian(h + 53, 4), last = (uint32_t)big_endian((uint8_t *)had + size - BATCH + 4, 4);
    return epoch != before ? epoch > before && first == 0 : first == ((last + 1) & 0x7fffffffu);
}

/* A number of a record; wider ones than 35 bits count as cut. */
static int64_t zigzag(Frame *frame) {
    int64_t number = count_of(frame, 1) + 1;
    frame->cut |= number < 0;
    return number & 1 ? -(number >> 1) - 1 : number >> 1;
}

/* Has each record of a batch a key, and a time that the run takes, and has the header the largest? (nebula/cluster/validation.py) */
static int is_keyed(const Run *run, const uint8_t *h, int64_t size) {
    Frame records = {h + HEADER_SIZE, h + size, 0};
    int64_t first_ms = big_endian(h + 27, 8), span = (int64_t)(big_endian(h + 35, 8) - (uint64_t)first_ms), largest = -1;
    if (h[22] & CODEC || first_ms < 0) return 0;
    for (int32_t count = (int32_t)big_endian(h + 57, 4); count > 0; count--) {
        int64_t length = zigzag(&records);
        Frame record = {skip(&records, length), NULL, 0};
        record.end = records.at;
        next(&record, 1);
        int64_t delta = zigzag(&record);
        zigzag(&record);
        if (zigzag(&record) < 0 || records.cut || record.cut || delta > span || first_ms + delta < 0 || first_ms + delta < run->oldest_ms) return 0;
        if (delta > largest) largest = delta;
    }
    return records.at == records.end && largest == span;
}

static int is_plain(const Run *run, const uint8_t *h, int64_t size, int has_transaction) {
    int64_t delta = (int32_t)big_endian(h + 23, 4), first_ms = big_endian(h + 27, 8), last_ms = big_endian(h + 35, 8);
    return !big_endian(h, 8) && (int64_t)(int32_t)big_endian(h + 8, 4) == size - LENGTH_FROM && h[16] == 2
        && (big_endian(h + 21, 2) & ~(uint64_t)TRANSACTIONAL) <= 4
        && (!(h[22] & TRANSACTIONAL) || (has_transaction && is_in_transaction(run->producers, h)))
        && delta >= 0 && delta < MAX_RECORDS && delta < PER_BYTE * size && (int32_t)big_endian(h + 57, 4) == delta + 1
        && last_ms >= 0 && run->oldest_ms <= first_ms && first_ms <= last_ms && last_ms <= run->latest_ms
        && ((int64_t)big_endian(h + 43, 8) < 0 || (!(h[53] & 0x80) && continues(run->producers, h)))
        && crc32c(h + CRC_FROM, size - CRC_FROM) == big_endian(h + 17, 4) && (!run->keyed || is_keyed(run, h, size));
}

/* For a new object that nobody else has. */
static void zero_first(PyObject *bytes) {
    char *start; Py_ssize_t size;
    if (!PyBytes_AsStringAndSize(bytes, &start, &size)) *start = 0;
}

/* Read a request up to its topics. Returns 1 if it is a publish that expects an answer. */
static int read_head(Frame *frame, Request *request) {
    if (next(frame, 2) || frame->cut) return 0;
    int version = request->version = (int16_t)next(frame, 2), compact = version >= FLEXIBLE;
    if (version < LOWEST || version > HIGHEST) return 0;
    request->correlation_id = skip(frame, 4), request->who = frame->at;
    int client = (int16_t)next(frame, 2);
    skip(frame, client > 0 ? client : 0);
    if (compact && next(frame, 1)) return 0;  /* tags */
    const uint8_t *before = frame->at;
    request->transaction = compact ? count_of(frame, 1) : (int16_t)next(frame, 2);
    if (request->transaction < -1 || (compact && request->transaction < 0 && frame->at - before != 1)) return 0;
    skip(frame, request->transaction > 0 ? request->transaction : 0);
    request->who_size = frame->at - request->who;
    int acks = (int16_t)next(frame, 2);
    skip(frame, 4);
    return !frame->cut && (acks == 1 || acks == -1);
}

/* Read the rest. Returns 1 if all of it is everyday, and 0 if not: `missing` is set if a partition without a run is why. `topics` has
   for each partition what `find` makes a run of. */
static int read_rows(Frame *frame, PyObject *topics, Run *(*find)(void *, PyObject *), void *where, Request *request, int *missing) {
    int version = request->version, compact = version >= FLEXIBLE;
    int64_t count = count_of(frame, compact);
    if (frame->cut || count < 1) return 0;
    request->topics = request->rows = 0;
    for (; count; count--) {
        int64_t size = version >= BY_ID ? 16 : compact ? count_of(frame, 1) : (int16_t)next(frame, 2);
        const uint8_t *name = skip(frame, size);
        int64_t parts = count_of(frame, compact);
        if (frame->cut || size < 1 || parts < 1 || request->rows + parts > MOST_BATCHES) return 0;
        request->topic[request->topics++] = (Topic){name, size, (int)parts};
        int by_id = version >= BY_ID;  /* then the key begins with a zero byte, which no name has */
        PyObject *key = PyBytes_FromStringAndSize((const char *)name - by_id, size + by_id);
        if (key && by_id) zero_first(key);
        PyObject *open = key ? PyDict_GetItemWithError(topics, key) : NULL;
        for (; parts && !frame->cut && !PyErr_Occurred(); parts--) {
            int32_t index = (int32_t)next(frame, 4);
            if (frame->cut) break;
            PyObject *partition = open ? PyLong_FromLongLong(index) : NULL;
            PyObject *object = partition ? PyDict_GetItemWithError(open, partition) : NULL;
            if (partition) Py_DecRef(partition);
            Run *run = object ? find(where, object) : NULL;
            if (PyErr_Occurred()) break;
            if ((*missing = !run)) break;
            int64_t bytes = count_of(frame, compact);
            if (frame->cut || bytes < HEADER_SIZE || bytes > run->most_bytes) break;
            const uint8_t *batch = skip(frame, bytes);
            if (frame->cut || (compact && next(frame, 1)) || frame->cut || !is_plain(run, batch, bytes, request->transaction > 0)) break;
            int twice = 0;
            for (int i = 0; i < request->rows; i++) twice |= request->row[i].run == run;
            if (twice) break;
            request->row[request->rows++] = (Row){index, run, batch, bytes, 0};
        }
        if (key) Py_DecRef(key);
        if (parts || (compact && next(frame, 1))) return 0;
    }
    return !(compact && next(frame, 1)) && !frame->cut && frame->at == frame->end && !PyErr_Occurred();
}

/* Where an answer is written. Without memory its bytes are only counted. */
typedef struct { uint8_t *memory; Py_ssize_t at; } Out;

static void emit(Out *out, const void *from, Py_ssize_t bytes) {
    if (out->memory) memcpy(out->memory + out->at, from, bytes);
    out->at += bytes;
}

static void emit_number(Out *out, int64_t number, int bytes) {
    uint8_t encoded[8];
    put(encoded, number, bytes);
    emit(out, encoded, bytes);
}

static void emit_count(Out *out, int64_t number, int compact) {
    if (!compact) { emit_number(out, number, 4); return; }
    for (number++; number > 0x7f; number >>= 7) emit_number(out, (number & 0x7f) | 0x80, 1);
    emit_number(out, number, 1);
}

static void write_answer(Out *out, const Request *request, Py_ssize_t size) {
    int version = request->version, compact = version >= FLEXIBLE;
    emit_number(out, size, 4);
    emit(out, request->correlation_id, 4);
    if (compact) emit_number(out, 0, 1);
    emit_count(out, request->topics, compact);
    const Row *row = request->row;
    for (const Topic *topic = request->topic; topic < request->topic + request->topics; topic++) {
        if (!compact) emit_number(out, topic->size, 2);
        else if (version < BY_ID) emit_count(out, topic->size, 1);
        emit(out, topic->name, topic->size);
        emit_count(out, topic->rows, compact);
        for (int i = 0; i < topic->rows; i++, row++) {
            emit_number(out, row->index, 4), emit_number(out, 0, 2), emit_number(out, row->base, 8);
            emit_number(out, -1, 8), emit_number(out, row->run->log_start, 8);
            if (compact) emit(out, "\1\0\0", 3);
            else if (version >= 8) emit(out, "\0\0\0\0\xff\xff", 6);
        }
        if (compact) emit_number(out, 0, 1);
    }
    emit(out, "\0\0\0\0\0", compact ? 5 : 4);
}

/* Give the batch of a row the next offsets of its run, where it lies. */
static void stamp(Row *row) {
    Run *run = row->run;
    uint8_t *batch = (uint8_t *)row->batch;
    put(batch, run->offset, 8), put(batch + 12, run->term, 4);
    row->base = run->offset;
    run->offset += (int32_t)big_endian(batch + 23, 4) + 1;
    if ((int64_t)big_endian(batch + 43, 8) >= 0) run->grown += note(run->producers, batch, batch[22] & TRANSACTIONAL);
}

static PyObject *or_none(PyObject *object) {
    if (!object) Py_IncRef(object = Py_None);
    return object;
}

#include "lanes.c"
#include "wait.c"
#include "columns.h"

/* ── the module ── */

static int begin(PyObject *module) {
    make_table();
#ifdef WITH_INSTRUCTION
    if (has_instruction()) { make_moved(); crc = crc_by_instruction; }
#endif
    return PyModule_AddIntConstant(module, "SOURCE", SOURCE);
}

#define FUNCTION(name) {#name, (PyCFunction)(void *)name, METH_FASTCALL, NULL}
static PyMethodDef functions[] = {
    FUNCTION(columns), FUNCTION(json_lines),
    FUNCTION(follow), FUNCTION(remember),
    FUNCTION(new_lanes), FUNCTION(lend), FUNCTION(recall), FUNCTION(tell), FUNCTION(watch), FUNCTION(set_free), FUNCTION(publishes),
    FUNCTION(allow), FUNCTION(release), FUNCTION(play),
#ifdef HAS_WAIT
    FUNCTION(wait_for_python), FUNCTION(use_tls),
#endif
    {NULL, NULL, 0, NULL},
};
static PyModuleDef_Slot slots[] = {{Py_mod_exec, (void *)begin}, {0, NULL}};
static PyModuleDef module = {PyModuleDef_HEAD_INIT, "_native", NULL, 0, functions, slots, NULL, NULL, NULL};

PyMODINIT_FUNC PyInit__native(void);
PyMODINIT_FUNC PyInit__native(void) { return PyModuleDef_Init(&module); }
