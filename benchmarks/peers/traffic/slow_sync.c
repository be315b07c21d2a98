/* A library for LD_PRELOAD that makes each fsync and fdatasync take SYNC_DELAY_US microseconds longer, as on a cloud
 * disk. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static useconds_t delay_us;

__attribute__((constructor)) static void read_delay(void) {
    const char *value = getenv("SYNC_DELAY_US");
    delay_us = value != NULL ? atoi(value) : 0;
}

int fsync(int fd) {
    usleep(delay_us);
    return syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
    usleep(delay_us);
    return syscall(SYS_fdatasync, fd);
}
