/* A library that a storm preloads into its nodes. It lets syncs hang and reads fail, for Python and for the C extension alike. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdint.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))
#define SECTOR 4096

/* The first fields of `Orders` in tampering.py. */
struct orders {
    int64_t hang;
    int64_t sync_delay_us;
    int64_t bad_inode;
    int64_t bad_sector;
};

static struct orders none;
static volatile struct orders *orders = &none;

void storm_obey(struct orders *shared) {
    orders = shared;
}

static void hang(void) {
    if (orders->sync_delay_us) {
        usleep(orders->sync_delay_us);
    }
    while (orders->hang) {
        usleep(20000);
    }
}

int fdatasync(int fd) {
    hang();
    return REAL(fdatasync)(fd);
}

int fsync(int fd) {
    hang();
    return REAL(fsync)(fd);
}

int syncfs(int fd) {
    hang();
    return REAL(syncfs)(fd);
}

static bool touches_bad_sector(int fd, off64_t position, size_t size) {
    struct stat file;
    off64_t first = orders->bad_sector * SECTOR;
    return orders->bad_inode && position < first + SECTOR && position + (off64_t)size > first && !fstat(fd, &file) &&
           (int64_t)file.st_ino == orders->bad_inode && file.st_size > first;
}

/* As on a real disk, a read returns the bytes before the bad sector, and fails if there are none. */
ssize_t pread64(int fd, void *to, size_t size, off64_t position) {
    if (touches_bad_sector(fd, position, size)) {
        if (position >= orders->bad_sector * SECTOR) {
            errno = EIO;
            return -1;
        }
        size = orders->bad_sector * SECTOR - position;
    }
    return REAL(pread64)(fd, to, size, position);
}

ssize_t pread(int fd, void *to, size_t size, off_t position) {
    return pread64(fd, to, size, position);
}

/* A disk replaces a bad sector when it is written. */
static ssize_t written(int fd, off64_t position, ssize_t size) {
    if (size > 0 && touches_bad_sector(fd, position, size)) {
        orders->bad_inode = 0;
    }
    return size;
}

ssize_t pwritev(int fd, const struct iovec *parts, int count, off_t position) {
    return written(fd, position, REAL(pwritev)(fd, parts, count, position));
}

ssize_t pwritev64(int fd, const struct iovec *parts, int count, off64_t position) {
    return written(fd, position, REAL(pwritev64)(fd, parts, count, position));
}

ssize_t pwritev64v2(int fd, const struct iovec *parts, int count, off64_t position, int flags) {
    return written(fd, position, REAL(pwritev64v2)(fd, parts, count, position, flags));
}
