/* Faults for the system calls of the C extension. It is linked in with -Wl,--wrap, so Python's own calls are not affected.

   Short transfers and EINTR happen all the time. A file named ENOSPC.<pid> or EIO.<pid> in the working directory makes
   one write or sync fail so. While a file SLOW exists, syncs are slow enough to be overlapped, and THREAD_EIO.<pid>
   fails one of those. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

ssize_t __real_pwritev(int fd, const struct iovec *parts, int count, off_t position);
ssize_t __real_pread(int fd, void *to, size_t size, off_t position);
ssize_t __real_sendmsg(int fd, const struct msghdr *message, int flags);
int __real_fdatasync(int fd);

static bool one_in(int count) {
    return rand() % count == 0;
}

static bool is_ordered(const char *fault) {
    char name[64];
    snprintf(name, sizeof name, "%s.%d", fault, (int)getpid());
    return unlink(name) == 0;
}

static int fail(int error) {
    errno = error;
    return -1;
}

static struct iovec half_of(struct iovec part) {
    return (struct iovec){part.iov_base, (part.iov_len + 1) / 2};
}

ssize_t __wrap_pwritev(int fd, const struct iovec *parts, int count, off_t position) {
    struct iovec half = half_of(parts[0]);
    if (is_ordered("ENOSPC")) {
        __real_pwritev(fd, &half, 1, position);
        return fail(ENOSPC);
    }
    if (one_in(10)) {
        return fail(EINTR);
    }
    return one_in(4) ? __real_pwritev(fd, &half, 1, position) : __real_pwritev(fd, parts, count, position);
}

ssize_t __wrap_pread(int fd, void *to, size_t size, off_t position) {
    return __real_pread(fd, to, one_in(50) ? size / 2 : size, position);
}

ssize_t __wrap_sendmsg(int fd, const struct msghdr *message, int flags) {
    struct iovec half = half_of(message->msg_iov[0]);
    struct msghdr shorter = {.msg_iov = &half, .msg_iovlen = 1};
    if (one_in(40)) {
        return fail(EAGAIN);
    }
    return __real_sendmsg(fd, one_in(20) ? &shorter : message, flags);
}

int __wrap_fdatasync(int fd) {
    if (!access("SLOW", F_OK)) {
        usleep(1200);
    }
    if (is_ordered("EIO") || (syscall(SYS_gettid) != getpid() && is_ordered("THREAD_EIO"))) {
        return fail(EIO);
    }
    return one_in(10) ? fail(EINTR) : __real_fdatasync(fd);
}
