/* Syncs several files in one release of the GIL. A thread that makes these system calls from Python takes the GIL six
   times for each file, and the fast path has to wait for it and be woken each time. */
#include "fast_path.h"

#ifdef HAS_LINUX_IO
#include <errno.h>
#include <fcntl.h>
#include <unistd.h>

static int start_writeback(int fd) {
    sync_file_range(fd, 0, 0, SYNC_FILE_RANGE_WRITE);
    return 0;
}

/* Calls `call` with each file, up to the first that cannot be opened, and reduces `count` to their number.
   Returns 0, or the errno of the first call that failed. */
static int for_each_file(const char *paths, size_t *count, int (*call)(int fd)) {
    for (size_t number = 0; number < *count; number++, paths += strlen(paths) + 1) {
        int fd = open(paths, O_RDWR | O_CLOEXEC);
        if (fd < 0) {
            *count = number;
            return 0;
        }
        int error = call(fd);
        close(fd);
        if (error) {
            return error;
        }
    }
    return 0;
}

static int sync_each_file(const char *paths, size_t *count) {
    if (*count > 1) {
        for_each_file(paths, count, start_writeback);
    }
    return for_each_file(paths, count, sync_data);
}

/* sync_files(paths): see `System.sync_existing`. `paths` is a bytes object, in which each ends with a null byte. */
PYTHON_FUNCTION(sync_files) {
    struct iovec contents;
    if (!check_argument_count("sync_files", nargs, 1) || !as_bytes(args[0], &contents)) {
        return NULL;
    }
    const char *paths = contents.iov_base;
    size_t count = 0;
    for (size_t at = 0; at < contents.iov_len; at++) {
        count += !paths[at];
    }
    int error;
    WITHOUT_GIL(error = sync_each_file(paths, &count));
    if (error) {
        errno = error;
        return PyErr_SetFromErrno(PyExc_OSError);
    }
    return PyLong_FromLongLong((long long)count);
}
#endif
