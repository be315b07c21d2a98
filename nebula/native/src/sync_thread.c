/* The thread that syncs a frame beside the turns (overlap.c). It shares no memory with the fast path: it receives a
   descriptor on a socket, and sends the result back. It ends when the fast path closes its end of the socket. */
#include "fast_path.h"

#ifdef HAS_LINUX_IO
#include <errno.h>
#include <signal.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

typedef struct {
    int64_t error;
    double seconds;
} SyncResult;

static SyncResult timed_sync(int fd) {
    double started_at = monotonic_seconds();
    int error = sync_data(fd);
    return (SyncResult){error, monotonic_seconds() - started_at};
}

static void serve_syncs(void *argument) {
    int socket = (int)(intptr_t)argument;
    int fd;
    while (recv(socket, &fd, sizeof fd, 0) == sizeof fd) {
        SyncResult result = timed_sync(fd);
        if (send(socket, &result, sizeof result, MSG_NOSIGNAL) != sizeof result) {
            break;
        }
    }
    close(socket);
}

/* The thread blocks all signals, because they have to interrupt the reactor's thread. */
static bool start_thread(FastPath *fp) {
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, ends)) {
        return false;
    }
    struct epoll_event event = {.events = EPOLLIN, .data.fd = ends[0]};
    sigset_t all, before;
    sigfillset(&all);
    sigprocmask(SIG_SETMASK, &all, &before);
    bool has_started = !epoll_ctl(fp->epoll_fd, EPOLL_CTL_ADD, ends[0], &event)
                       && PyThread_start_new_thread(serve_syncs, (void *)(intptr_t)ends[1]) != (unsigned long)-1;
    sigprocmask(SIG_SETMASK, &before, NULL);
    if (!has_started) {
        close(ends[0]);
        close(ends[1]);
        return false;
    }
    fp->sync_socket = ends[0];
    return true;
}

/* A process that can start no thread syncs in place, in `sync_thread_end`. */
int sync_thread_begin(FastPath *fp, int fd) {
    if (fp->sync_socket < 0 && !start_thread(fp)) {
        fp->journal.has_sync_ended = fp->needs_python = true;
        return 0;
    }
    ssize_t sent;
    WITHOUT_GIL(sent = send(fp->sync_socket, &fd, sizeof fd, MSG_NOSIGNAL));
    return sent < 0 ? errno : 0;
}

int sync_thread_end(FastPath *fp, int fd, double *seconds) {
    SyncResult result;
    ssize_t got = sizeof result;
    if (fp->sync_socket < 0) {
        WITHOUT_GIL(result = timed_sync(fd));
    } else {
        do {
            WITHOUT_GIL(got = recv(fp->sync_socket, &result, sizeof result, 0));
        } while (got < 0 && errno == EINTR);
    }
    if (got != sizeof result) {
        return EIO;
    }
    *seconds = result.seconds;
    return (int)result.error;
}
#endif
