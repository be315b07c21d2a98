/* The wait that works: `wait` stands in the place of epoll's poll, and carries out the lanes' traffic until there is something for Python.

   This file acts and `lanes.c` thinks. Python's lock is let go for each call of the system. It is for Linux with 64 bits; elsewhere
   there is no `wait`, and Python does everything. */
#if defined(__linux__) && defined(__LP64__)
#define HAS_WAIT

/* No header of a C library is needed. The calls have names of their own, so that they do not clash with those that Python.h brings. */
#ifdef __x86_64__
typedef struct __attribute__((packed)) { uint32_t events; uint64_t data; } Event;
#else
typedef struct { uint32_t events; uint64_t data; } Event;
#endif
typedef struct { void *name; uint32_t name_size; const Part *parts; size_t count; void *control; size_t control_size; int flags; } Message;
typedef struct { int64_t seconds, nanoseconds; } Moment;
extern int os_epoll_wait(int, Event *, int, int) __asm__("epoll_wait");
extern ptrdiff_t os_recv(int, void *, size_t, int) __asm__("recv");
extern ptrdiff_t os_sendmsg(int, const Message *, int) __asm__("sendmsg");
extern ptrdiff_t os_pwritev(int, const Part *, int, int64_t) __asm__("pwritev");
extern int os_fdatasync(int) __asm__("fdatasync");
extern int os_sync_file_range(int, int64_t, int64_t, unsigned) __asm__("sync_file_range");
extern int os_clock_gettime(int, Moment *) __asm__("clock_gettime");
extern int os_setitimer(int, const Moment *, Moment *) __asm__("setitimer");
extern int *os_errno(void) __asm__("__errno_location");
enum { INTERRUPTED = 4, IO_ERROR = 5, AGAIN = 11, READABLE = 1, WRITABLE = 4, NO_SIGNAL = 0x4000, MONOTONIC = 1, BEGIN_WRITING = 2, PROFILING = 2 };
enum { EVENTS = 256, MOST_SENT = 1024, READ_AT_ONCE = 256 << 10, TLS_RECORD = 16 << 10, TLS_WANTS_MORE = 2 };

#define UNLOCKED(statement) do { PyThreadState *thread_ = PyEval_SaveThread(); statement; PyEval_RestoreThread(thread_); } while (0)

/* OpenSSL's functions, of the very library that Python's connections use (`use_tls`). A stream's `tls` is its SSL, and the BIOs into and
   out of it. */
static struct {
    int (*read)(void *, void *, int), (*write)(void *, const void *, int), (*error)(const void *, int);
    int (*take)(void *, void *, int), (*give)(void *, const void *, int);
    void (*forget_errors)(void);
} tls;

static double real_now(Lanes *all) {
    Moment now;
    (void)all, os_clock_gettime(MONOTONIC, &now);
    return (double)now.seconds + (double)now.nanoseconds / 1e9;
}

static int write_all(int file, const Part *parts, size_t count, int64_t at) {
    for (size_t done = 0; count;) {  /* of the first part */
        Part rest = {parts->bytes + done, parts->size - done};
        ptrdiff_t written = done ? os_pwritev(file, &rest, 1, at) : os_pwritev(file, parts, (int)count, at);
        if (written < 0 && *os_errno() == INTERRUPTED) continue;
        if (written <= 0) return written ? *os_errno() : IO_ERROR;
        for (at += written, done += (size_t)written; count && done >= parts->size; count--) done -= parts++->size;
    }
    return 0;
}

static int real_write(Lanes *all, int file, const Part *parts, size_t count, int64_t at) {
    int error;
    UNLOCKED(error = write_all(file, parts, count, at));
    return (void)all, error;
}

/* This waits for nothing, so it takes no failure away from fdatasync. */
static void real_hurry(int file) { UNLOCKED(os_sync_file_range(file, 0, 0, BEGIN_WRITING)); }

static int real_sync(Lanes *all, int file) {
    int error;
    do UNLOCKED(error = os_fdatasync(file) ? *os_errno() : 0); while (error == INTERRUPTED);
    return (void)all, error;
}

/* A socket that is broken takes nothing, as one that is full: Python finds out which it is. */
static size_t send_plain(int socket, const Part *parts, size_t count) {
    Message message = {NULL, 0, parts, count < MOST_SENT ? count : MOST_SENT, NULL, 0, 0};
    ptrdiff_t sent;
    UNLOCKED(sent = os_sendmsg(socket, &message, NO_SIGNAL));
    return sent > 0 ? (size_t)sent : 0;
}

/* Small parts are sealed together, because each record of TLS costs as much as some kilobytes. What is sealed counts as taken. */
static size_t send_sealed(Lanes *all, Stream *stream, const Part *parts, size_t count) {
    uint8_t record[TLS_RECORD];
    size_t taken = 0, have = 0;
    for (size_t i = 0, at = 0; i < count;) {
        size_t size = parts[i].size - at < TLS_RECORD - have ? parts[i].size - at : TLS_RECORD - have;
        const uint8_t *from = size == TLS_RECORD ? parts[i].bytes + at : record;
        if (from == record) memcpy(record + have, parts[i].bytes + at, size);
        have += size, at += size;
        if (at == parts[i].size) i++, at = 0;
        if (have < TLS_RECORD && i < count) continue;
        int sealed = tls.write(stream->tls[0], from, (int)have);
        if (sealed > 0) taken += (size_t)sealed;
        if (sealed != (int)have) { tls.forget_errors(); break; }
        have = 0;
    }
    all->sealed.size = 0;
    for (int room = (int)taken + READ_AT_ONCE, size = room; size == room;) {
        size = tls.take(stream->tls[2], extend(&all->sealed, (size_t)room), room);
        all->sealed.size -= (size_t)(room - (size > 0 ? size : 0));
    }
    Part sealed = {all->sealed.bytes, all->sealed.size};
    size_t sent = send_plain(stream->number, &sealed, 1);
    if (sent < sealed.size) stream->free = 0, leave(all, SEALED, stream, joined(&sealed, 1, sent));
    return taken;
}

static size_t real_send(Lanes *all, Stream *stream, const Part *parts, size_t count) {
    return stream->tls[0] ? send_sealed(all, stream, parts, count) : send_plain(stream->number, parts, count);
}

/* Returns 0 if TLS has met anything but records of data. */
static int unseal(Lanes *all, Stream *stream, const uint8_t *bytes, int size) {
    if (tls.give(stream->tls[1], bytes, size) != size) return 0;
    for (;;) {
        make_room(all, stream, 1 << 10);
        size_t room = stream->room - stream->have;
        int opened = tls.read(stream->tls[0], stream->buffer + stream->have, room < TLS_RECORD ? (int)room : TLS_RECORD);
        if (opened <= 0) return tls.error(stream->tls[0], opened) == TLS_WANTS_MORE || (tls.forget_errors(), 0);
        stream->have += (size_t)opened;
    }
}

/* Read a stream once. Its buffer grows while reads fill it. Returns 0 at its end, or after an error. */
static int receive(Lanes *all, Stream *stream) {
    all->sealed.size = 0;
    if (!stream->tls[0]) make_room(all, stream, stream->hungry && stream->room < READ_AT_ONCE ? stream->room + 1 : 1 << 10);
    size_t room = stream->tls[0] ? READ_AT_ONCE : stream->room - stream->have;
    uint8_t *to = stream->tls[0] ? extend(&all->sealed, room) : stream->buffer + stream->have;
    ptrdiff_t size; int error;
    UNLOCKED(size = os_recv(stream->number, to, room, 0); error = *os_errno());
    if (size <= 0) return size < 0 && (error == AGAIN || error == INTERRUPTED);
    if (stream->tls[0]) return unseal(all, stream, to, (int)size);
    stream->hungry = (size_t)size == room, stream->have += (size_t)size;
    return 1;
}

/* One turn. The events of others go to Python, and so does all of a stream but that it can be read. epoll keeps its order, so each turn
   begins elsewhere in it: clients that fill a turn must not keep the same ones waiting. Other nodes are always read. */
static void take_events(Lanes *all, const Event *events, int count, PyObject *others) {
    for (size_t i = 0, first = all->turns++; i < (size_t)count && !is_stopped(all); i++) {
        const Event *event = events + (first + i) % (size_t)count;
        int number = (int)(uint32_t)event->data;
        uint32_t what = event->events;
        Stream *stream = stream_of(all, number);
        if (stream && stream->kind != OUTLET) {
            if (what & ~(uint32_t)(READABLE | WRITABLE)) give_back(all, stream);
            else if (what & READABLE && (stream->kind == INLET || all->turn_bytes < TURN_BYTES) && !stream->returned) {
                if (receive(all, stream)) take_frames(all, stream);
                else give_back(all, stream);
            }
            what &= WRITABLE;  /* epoll says the rest again */
        }
        if (what) all->wanted = 1, append(others, Py_BuildValue("(iI)", number, what));
    }
    end_turn(all);
}

/* wait_for_python(lanes, three numbers of `GroupCommit.in_place`, epoll, microseconds, when the process has stood still, a list for events) */
CALL(wait_for_python) {
    static const Hands real = {real_write, real_hurry, real_sync, real_send, real_now};
    Event events[EVENTS];
    int64_t n[6];
    Lanes *all = arguments(args, given, 8, n, 6);
    if (!all || !begin_turns(all, &real, n)) return NULL;
    double until = all->now + (double)n[4] / 1e6, stale = (double)n[5] / 1e6;
    Moment off[2] = {{0, 0}, {0, 0}}, timer[2] = {{0, 0}, {0, 0}};  /* `struct itimerval`: the interval, and what is left of it */
    int turns = 0;
    do {
        /* Work in here is no long turn of Python's (`long_turns.py`), whose timer would end the wait again and again. */
        if (turns < 2 && turns++) os_setitimer(PROFILING, off, timer);
        double left = all->wanted ? 0 : until - all->now;
        int count;
        UNLOCKED(count = os_epoll_wait((int)n[3], events, EVENTS, left > 0 ? (int)(left * 1000 + 0.999) : 0));
        all->now = real_now(all);
        /* A process that stood still may lead no more, and Python has to notice that before anything is taken (durability rule 6). */
        if (count <= 0 || all->now > stale) break;
        take_events(all, events, count, args[7]);
    } while (!all->wanted && !is_stopped(all) && all->now < until);
    if (timer[0].seconds || timer[0].nanoseconds) timer[1] = timer[0], os_setitimer(PROFILING, timer, NULL);
    return report(all);
}

/* use_tls(the addresses of SSL_read, SSL_write, SSL_get_error, BIO_read, BIO_write, ERR_clear_error) */
CALL(use_tls) {
    void *found[6];
    if (given != 6) return PyErr_Format(PyExc_TypeError, "use_tls() takes 6 arguments, not %zd", given);
    for (int i = 0; i < 6; i++) found[i] = (void *)(intptr_t)PyLong_AsLongLong(args[i]);
    _Static_assert(sizeof found == sizeof tls, "six functions");
    if (PyErr_Occurred()) return NULL;
    memcpy(&tls, found, sizeof tls);
    return or_none(NULL);
}
#endif
