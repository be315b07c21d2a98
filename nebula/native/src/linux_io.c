/* The fast path's system calls and event loop. `wait` replaces the reactor's epoll_wait, and runs turns until there is
   something for Python. The GIL is released for each system call.

   This file is for 64-bit Linux. Elsewhere there is no `wait`, and Python does everything. */
#include "fast_path.h"

#ifdef HAS_LINUX_IO
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

enum {
    MAX_EVENTS = 256,
    MIN_RECEIVE_SIZE = 1 << 10,
    MAX_RECEIVE_SIZE = 256 << 10,
    TLS_RECORD_SIZE = 16 << 10,
};

/* From openssl/ssl.h, which is not needed otherwise. */
enum {
    SSL_ERROR_SSL = 1,
    SSL_ERROR_WANT_READ = 2
};

/* The functions of the very OpenSSL that pyOpenSSL uses (`use_tls`). */
static struct {
    int (*SSL_read)(void *ssl, void *to, int size);
    int (*SSL_write)(void *ssl, const void *from, int size);
    int (*SSL_get_error)(const void *ssl, int result);
    int (*BIO_read)(void *bio, void *to, int size);
    int (*BIO_write)(void *bio, const void *from, int size);
    void (*ERR_clear_error)(void);
    unsigned long (*ERR_get_error)(void);
} openssl;

static void *pointer(int64_t address) {
    return (void *)(intptr_t)address;
}

double monotonic_seconds(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

static double linux_now(FastPath *) {
    return monotonic_seconds();
}

static int write_fully(int fd, const struct iovec *parts, size_t count, int64_t position) {
    size_t done = 0; /* of the first part */
    while (count) {
        struct iovec rest = part_of((const uint8_t *)parts->iov_base + done, parts->iov_len - done);
        ssize_t written =
            done ? pwritev(fd, &rest, 1, position) : pwritev(fd, parts, (int)MIN_OF(count, IOV_MAX), position);
        if (written < 0 && errno == EINTR) {
            continue;
        }
        if (written <= 0) {
            return written ? errno : EIO;
        }
        position += written;
        done += (size_t)written;
        while (count && done >= parts->iov_len) {
            done -= parts->iov_len;
            parts++;
            count--;
        }
    }
    return 0;
}

static int linux_write(FastPath *, int fd, const struct iovec *parts, size_t count, int64_t position) {
    int error;
    WITHOUT_GIL(error = write_fully(fd, parts, count, position));
    return error;
}

/* After a short read Python reads, and reports what is wrong. */
static int linux_read(FastPath *, int fd, uint8_t *to, size_t size, int64_t position) {
    ssize_t got;
    WITHOUT_GIL(got = pread(fd, to, size, position));
    if (got < 0) {
        return errno;
    }
    return (size_t)got == size ? 0 : EIO;
}

int sync_data(int fd) {
    int result;
    do {
        result = fdatasync(fd);
    } while (result && errno == EINTR);
    return result ? errno : 0;
}

static int linux_sync(FastPath *, int fd) {
    int error;
    WITHOUT_GIL(error = sync_data(fd));
    return error;
}

/* This waits for nothing, so it does not consume an error that fdatasync has to report. */
static void linux_start_writeback(int fd) {
    WITHOUT_GIL(sync_file_range(fd, 0, 0, SYNC_FILE_RANGE_WRITE));
}

/* A broken socket takes nothing, like a full one. Python finds out which it is. */
static size_t send_plain(const Connection *connection, const struct iovec *parts, size_t count) {
    struct msghdr message = {.msg_iov = (struct iovec *)parts, .msg_iovlen = MIN_OF(count, IOV_MAX)};
    ssize_t sent;
    WITHOUT_GIL(sent = sendmsg((int)connection->endpoint.fd, &message, MSG_NOSIGNAL));
    return sent > 0 ? (size_t)sent : 0;
}

/* Small parts are encrypted together, because a TLS record costs as much as some kilobytes. Returns the bytes taken. */
static size_t encrypt_parts(const Connection *connection, const struct iovec *parts, size_t count) {
    uint8_t record[TLS_RECORD_SIZE];
    size_t record_size = 0;
    size_t taken = 0;
    size_t at = 0; /* in the first part */
    while (count) {
        const uint8_t *from = (const uint8_t *)parts->iov_base + at;
        size_t size = MIN_OF(parts->iov_len - at, TLS_RECORD_SIZE - record_size);
        if (size < TLS_RECORD_SIZE) {
            memcpy(record + record_size, from, size);
            from = record;
        }
        record_size += size;
        at += size;
        if (at == parts->iov_len) {
            parts++;
            count--;
            at = 0;
        }
        if (record_size < TLS_RECORD_SIZE && count) {
            continue;
        }
        int written = openssl.SSL_write(pointer(connection->endpoint.ssl), from, (int)record_size);
        taken += (size_t)MAX_OF(written, 0);
        if (written != (int)record_size) {
            openssl.ERR_clear_error(); /* Python writes the rest, and gets the error */
            break;
        }
        record_size = 0;
    }
    return taken;
}

/* What is encrypted counts as sent. */
static size_t send_encrypted(FastPath *fp, Connection *connection, const struct iovec *parts, size_t count) {
    size_t taken = encrypt_parts(connection, parts, count);
    Buffer *encrypted = &fp->tls_buffer;
    int chunk_size = (int)taken + MAX_RECEIVE_SIZE;
    int got;
    encrypted->size = 0;
    do {
        uint8_t *to = buffer_extend(encrypted, (size_t)chunk_size);
        got = openssl.BIO_read(pointer(connection->endpoint.bio_out), to, chunk_size);
        encrypted->size -= (size_t)(chunk_size - MAX_OF(got, 0));
    } while (got == chunk_size);
    struct iovec part = part_of(encrypted->data, encrypted->size);
    size_t sent = send_plain(connection, &part, 1);
    if (sent < part.iov_len) {
        connection->is_writable = false;
        leave_to_python(fp, LEFTOVER_ENCRYPTED, connection, join_parts(&part, 1, sent));
    }
    return taken;
}

static size_t linux_send(FastPath *fp, Connection *connection, const struct iovec *parts, size_t count) {
    if (connection->endpoint.ssl) {
        return send_encrypted(fp, connection, parts, count);
    }
    return send_plain(connection, parts, count);
}

static const IoOps LINUX_IO = {
    .write = linux_write,
    .read = linux_read,
    .sync = linux_sync,
    .begin_sync = sync_thread_begin,
    .end_sync = sync_thread_end,
    .start_writeback = linux_start_writeback,
    .send = linux_send,
    .now = linux_now,
};

/* Returns false if TLS has met anything but application data. */
static bool decrypt(FastPath *fp, Connection *connection, const uint8_t *data, int size) {
    void *ssl = pointer(connection->endpoint.ssl);
    if (openssl.BIO_write(pointer(connection->endpoint.bio_in), data, size) != size) {
        return false;
    }
    openssl.ERR_clear_error(); /* SSL_get_error requires an empty queue */
    int got;
    do {
        connection_reserve(fp, connection, MIN_RECEIVE_SIZE);
        size_t space = MIN_OF(connection->capacity - connection->end, TLS_RECORD_SIZE);
        got = openssl.SSL_read(ssl, connection->buffer + connection->end, (int)space);
        connection->end += (size_t)MAX_OF(got, 0);
    } while (got > 0);
    int error = openssl.SSL_get_error(ssl, got);
    if (error == SSL_ERROR_WANT_READ) {
        return true;
    }
    if (error == SSL_ERROR_SSL) {
        leave_to_python(fp, LEFTOVER_TLS_ERROR, connection, PyLong_FromLongLong((long long)openssl.ERR_get_error()));
    }
    openssl.ERR_clear_error();
    return false;
}

/* Reads from a connection once. Returns false at its end, or after an error. */
static bool receive(FastPath *fp, Connection *connection) {
    uint8_t *to;
    size_t space = MAX_RECEIVE_SIZE;
    if (connection->endpoint.ssl) {
        fp->tls_buffer.size = 0;
        to = buffer_extend(&fp->tls_buffer, space);
    } else {
        bool grows = connection->filled_buffer && connection->capacity < MAX_RECEIVE_SIZE;
        connection_reserve(fp, connection, grows ? connection->capacity + 1 : MIN_RECEIVE_SIZE);
        to = connection->buffer + connection->end;
        space = connection->capacity - connection->end;
    }
    if (connection->kind == CLIENT && fp->client_memory > (size_t)fp->limits.max_receive_memory / 2) {
        space = MIN_OF(space, MAX_RECEIVE_SIZE); /* Python may have to keep what is read ahead */
    }
    ssize_t got;
    WITHOUT_GIL(got = recv((int)connection->endpoint.fd, to, space, 0));
    if (got <= 0) {
        return got < 0 && (errno == EAGAIN || errno == EINTR);
    }
    if (connection->endpoint.ssl) {
        return decrypt(fp, connection, to, (int)got);
    }
    connection->filled_buffer = (size_t)got == space;
    connection->end += (size_t)got;
    return true;
}

static void read_connection(FastPath *fp, Connection *connection, uint32_t events) {
    if (events & ~(uint32_t)(EPOLLIN | EPOLLOUT)) {
        connection_return(fp, connection);
        return;
    }
    bool is_turn_full = connection->kind == CLIENT && fp->turn_bytes >= MAX_TURN_BYTES;
    bool has_request = connection->awaits_budget || connection->is_resumed;
    if (!(events & EPOLLIN) || is_turn_full || connection->is_returned || has_request) {
        return;
    }
    if (receive(fp, connection)) {
        connection_take_frames(fp, connection);
    } else {
        connection_return(fp, connection);
    }
}

/* epoll keeps its order, so each turn begins elsewhere in it: clients that fill every turn must not starve the same
   others. Events of descriptors that are not attached go to Python, and so does EPOLLOUT. */
static void run_turn(FastPath *fp, const struct epoll_event *events, size_t count, PyObject *python_events) {
    size_t first = fp->turn_number++;
    for (size_t i = 0; i < count && !has_failed(fp); i++) {
        const struct epoll_event *event = &events[(first + i) % count];
        int fd = event->data.fd;
        uint32_t unhandled = event->events;
        Connection *connection = connection_find(fp, fd);
        if (fd == fp->sync_socket) {
            fp->journal.has_sync_ended = fp->journal.bytes_in_flight > 0;
            continue;
        }
        if (connection && connection->kind != OUTBOUND_PEER) {
            read_connection(fp, connection, event->events);
            unhandled &= EPOLLOUT; /* epoll reports the rest again */
        }
        if (unhandled) {
            fp->needs_python = true;
            append_new(python_events, Py_BuildValue("(iI)", fd, unhandled));
        }
    }
    connections_take_resumed(fp);
    turn_end(fp);
}

static int timeout_ms(const FastPath *fp, double deadline) {
    double seconds = MIN_OF(deadline, fp->next_deadline) - fp->now;
    bool awaits_frame = fp->deferred_bytes && fp->journal.has_lease && !fp->journal.bytes_in_flight;
    bool has_work =
        fp->needs_python || fp->in_turn.count || fp->resumed.count || fp->woken_fetchers.count || awaits_frame;
    return has_work || seconds <= 0 ? 0 : (int)(seconds * 1000 + 0.999);
}

static void run_turns(FastPath *fp, double deadline, double paused_after, PyObject *python_events) {
    /* Work in here is no stall of Python's (`process/stalls.py`), whose timer would interrupt the wait again and again.
       Most waits of an idle node have one turn, and need not stop it. */
    const struct itimerval stopped = {0};
    struct itimerval profiler = {0};
    size_t second_turn = fp->turn_number + 1;
    do {
        if (fp->turn_number == second_turn) {
            setitimer(ITIMER_PROF, &stopped, &profiler);
        }
        struct epoll_event events[MAX_EVENTS];
        int count;
        int timeout = timeout_ms(fp, deadline);
        WITHOUT_GIL(count = epoll_wait(fp->epoll_fd, events, MAX_EVENTS, timeout));
        if (count < 0 && errno != EINTR) {
            PyErr_SetFromErrno(PyExc_OSError);
        }
        fp->now = linux_now(fp);
        /* A process that was paused may lead no more. Python has to notice that first (durability rule 6). */
        if (count < 0 || fp->now > paused_after) {
            break;
        }
        fp->needs_python |= fp->now >= deadline;
        run_turn(fp, events, (size_t)count, python_events);
    } while (!fp->needs_python && !has_failed(fp) && fp->now < deadline);
    if (profiler.it_interval.tv_sec || profiler.it_interval.tv_usec) {
        profiler.it_value = profiler.it_interval;
        setitimer(ITIMER_PROF, &profiler, NULL);
    }
}

/* wait(fast_path, WaitLimits, epoll_fd, timeout_us, paused_after_us, events) returns a WaitReport, and appends the
   (descriptor, event mask) pairs that are for Python to the list `events`. */
PYTHON_FUNCTION(wait) {
    FastPath *fp = fast_path_argument("wait", args, nargs, 6);
    int64_t epoll_fd, timeout_us, paused_after_us;
    if (!fp || !as_integer(args[2], &epoll_fd) || !as_integer(args[3], &timeout_us)
        || !as_integer(args[4], &paused_after_us) || !wait_begin(fp, &LINUX_IO, args[1])) {
        return NULL;
    }
    fp->epoll_fd = (int)epoll_fd;
    if (!has_failed(fp)) {
        run_turns(fp, fp->started_at + (double)timeout_us / 1e6, (double)paused_after_us / 1e6, args[5]);
    }
    return wait_end(fp);
}

/* use_tls(TlsFunctions) */
PYTHON_FUNCTION(use_tls) {
    TlsFunctions addresses;
    if (!check_argument_count("use_tls", nargs, 1) || !unpack_TlsFunctions(args[0], &addresses)) {
        return NULL;
    }
#define SET_FUNCTION(type, name) openssl.name = pointer(addresses.name);
    TlsFunctions_FIELDS(SET_FUNCTION);
    return new_reference(Py_None);
}
#endif
