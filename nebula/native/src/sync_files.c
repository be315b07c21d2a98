/* Syncs or writes back several files in one release of the GIL. A thread that makes these system calls from Python
   takes the GIL up to six times for each file, and the fast path has to wait for it and be woken each time. */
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

static int write_back_each_file(const char *paths, size_t *count) {
    return for_each_file(paths, count, start_writeback);
}

static int sync_each_file(const char *paths, size_t *count) {
    if (*count > 1) {
        write_back_each_file(paths, count);
    }
    return for_each_file(paths, count, sync_data);
}

/* `joined` is a bytes object, in which each path ends with a null byte. Returns the number of files that are done. */
static PyObject *call_without_gil(PyObject *joined, int (*call)(const char *paths, size_t *count)) {
    struct iovec contents;
    if (!as_bytes(joined, &contents)) {
        return NULL;
    }
    const char *paths = contents.iov_base;
    size_t count = 0;
    for (size_t at = 0; at < contents.iov_len; at++) {
        count += !paths[at];
    }
    int error;
    WITHOUT_GIL(error = call(paths, &count));
    if (error) {
        errno = error;
        return PyErr_SetFromErrno(PyExc_OSError);
    }
    return PyLong_FromLongLong((long long)count);
}

/* sync_files(paths): see `System.sync_existing`. */
PYTHON_FUNCTION(sync_files) {
    return check_argument_count("sync_files", nargs, 1) ? call_without_gil(args[0], sync_each_file) : NULL;
}

/* write_back_files(paths): see `System.write_back_existing`. */
PYTHON_FUNCTION(write_back_files) {
    return check_argument_count("write_back_files", nargs, 1) ? call_without_gil(args[0], write_back_each_file) : NULL;
}
#endif
