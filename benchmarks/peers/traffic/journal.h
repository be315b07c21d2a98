/* The journal of the C limit: a preallocated file that is written in a circle, with one sync for each frame.
 *
 * On a fast disk the event loop writes and syncs a frame itself, which costs the least. On a slow disk, threads keep
 * several frames in flight at even distances while the loop continues, so that a record waits for little more than one
 * sync. Another thread syncs the partitions' files once for each half of the journal, one by one at even distances.
 */
#include <fcntl.h>
#include <pthread.h>
#include <sys/eventfd.h>
#include <time.h>
#include <unistd.h>

#include "wire.h"

#if defined(__x86_64__)
#define CRC_TARGET "sse4.2"
#define CRC_WORD __builtin_ia32_crc32di
#define CRC_BYTE __builtin_ia32_crc32qi
#else
#include <arm_acle.h>
#define CRC_TARGET "+crc"
#define CRC_WORD __crc32cd
#define CRC_BYTE __crc32cb
#endif

#define SLOW_SYNC_S 0.0005
enum {
    PAGE = 4096,
    JOURNAL_BYTES = 64 << 20,
    PIECE_BYTES = 256 << 10,
    MAX_FRAME_BYTES = 4 << 20,
    FRAME_HEADER = 16,
    MAX_SYNCS_IN_FLIGHT = 8
};

static struct {
    int fd;
    int wake_fd;   /* Readable after a thread has synced a frame. */
    double sync_s; /* The shortest sync at startup. */
    int64_t submitted;
    _Atomic int64_t synced;     /* How many of the submitted bytes are durable. */
    pthread_mutex_t next_frame; /* Held by the thread that will write the next frame. */
    pthread_mutex_t mutex;      /* For the fields below, and for changes of the two counts. */
    pthread_cond_t has_queued, has_synced;
    Buffer queued;
    size_t position;
    _Atomic int64_t reserved; /* The bytes of all frames so far. */
} journal = {.next_frame = PTHREAD_MUTEX_INITIALIZER,
             .mutex = PTHREAD_MUTEX_INITIALIZER,
             .has_queued = PTHREAD_COND_INITIALIZER,
             .has_synced = PTHREAD_COND_INITIALIZER};

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

__attribute__((target(CRC_TARGET))) static uint32_t crc32c(const uint8_t *data, size_t size) {
    uint32_t crc = UINT32_MAX;
    size_t at = 0;
    for (uint64_t word; at + 8 <= size; at += 8) {
        memcpy(&word, data + at, 8);
        crc = CRC_WORD(crc, word);
    }
    for (; at < size; at++) {
        crc = CRC_BYTE(crc, data[at]);
    }
    return ~crc;
}

static void start_thread(void *(*function)(void *)) {
    pthread_t thread;
    require(pthread_create(&thread, NULL, function, NULL) == 0, "pthread_create");
    pthread_detach(thread);
}

static struct {
    const int *fds;
    int count;
} checkpointed;

/* Visits each file several times if it would otherwise have more than a piece to write. One visit syncs it. */
static void *spread_checkpoints(void *unused) {
    int64_t visits = 1 + JOURNAL_BYTES / 2 / PIECE_BYTES / checkpointed.count;
    int64_t step = JOURNAL_BYTES / 2 / visits / checkpointed.count;
    for (int64_t number = 0;; number++) {
        while (journal.reserved < (number + 1) * step) {
            usleep(2000);
        }
        int fd = checkpointed.fds[number % checkpointed.count];
        if ((number / checkpointed.count + number % checkpointed.count) % visits) {
            sync_file_range(fd, 0, 0, SYNC_FILE_RANGE_WRITE);
        } else {
            require(fdatasync(fd) == 0, "a checkpoint");
        }
    }
    return unused;
}

static void start_checkpoints(const int *fds, int count) {
    checkpointed.fds = fds;
    checkpointed.count = count;
    start_thread(spread_checkpoints);
}

/* Returns the position of a new frame. */
static size_t reserve_frame(size_t size) {
    pthread_mutex_lock(&journal.mutex);
    size_t position = journal.position + size > JOURNAL_BYTES ? 0 : journal.position;
    journal.position = position + size;
    journal.reserved += size;
    pthread_mutex_unlock(&journal.mutex);
    return position;
}

static void write_frames(const Buffer *entries) {
    static _Thread_local uint8_t *frame;
    if (frame == NULL) {
        frame = aligned_alloc(PAGE, MAX_FRAME_BYTES + PAGE);
    }
    for (size_t done = 0; done < entries->size; done += MAX_FRAME_BYTES) {
        size_t size = entries->size - done < MAX_FRAME_BYTES ? entries->size - done : MAX_FRAME_BYTES;
        ssize_t padded = (FRAME_HEADER + size + PAGE - 1) / PAGE * PAGE;
        memcpy(frame + FRAME_HEADER, entries->data + done, size);
        store_int(frame, 4, crc32c(frame + FRAME_HEADER, size));
        require(pwrite(journal.fd, frame, padded, reserve_frame(padded)) == padded, "journal");
        require(fdatasync(journal.fd) == 0, "fdatasync");
    }
}

/* Waits until the next frame is due, and exchanges an empty buffer for its entries. Returns their end. */
static int64_t take_queued(Buffer *entries) {
    static double due;
    pthread_mutex_lock(&journal.next_frame);
    double wait_s = due - now();
    if (wait_s > 0) {
        usleep(1e6 * wait_s);
    }
    pthread_mutex_lock(&journal.mutex);
    while (journal.queued.size == 0) {
        pthread_cond_wait(&journal.has_queued, &journal.mutex);
    }
    Buffer empty = *entries;
    *entries = journal.queued;
    journal.queued = empty;
    int64_t end = journal.submitted;
    pthread_mutex_unlock(&journal.mutex);
    due = now() + journal.sync_s / MAX_SYNCS_IN_FLIGHT;
    pthread_mutex_unlock(&journal.next_frame);
    return end;
}

static void *sync_frames(void *unused) {
    for (Buffer entries = {0};; entries.size = 0) {
        int64_t end = take_queued(&entries);
        write_frames(&entries);
        pthread_mutex_lock(&journal.mutex);
        while (journal.synced != end - (int64_t)entries.size) { /* a frame counts only after all earlier ones */
            pthread_cond_wait(&journal.has_synced, &journal.mutex);
        }
        journal.synced = end;
        pthread_mutex_unlock(&journal.mutex);
        pthread_cond_broadcast(&journal.has_synced);
        eventfd_write(journal.wake_fd, 1);
    }
    return unused;
}

/* The entries are durable once `journal.synced` has reached the returned count. */
static int64_t submit_to_journal(const Buffer *entries) {
    if (journal.sync_s < SLOW_SYNC_S) {
        write_frames(entries);
        return journal.synced += entries->size;
    }
    pthread_mutex_lock(&journal.mutex);
    put_bytes(&journal.queued, entries->data, entries->size);
    journal.submitted += entries->size;
    pthread_mutex_unlock(&journal.mutex);
    pthread_cond_signal(&journal.has_queued);
    return journal.submitted;
}

static void create_journal(const char *name) {
    static uint8_t zeros[1 << 20] __attribute__((aligned(PAGE)));
    journal.fd = open(name, O_RDWR | O_CREAT, 0600);
    journal.wake_fd = eventfd(0, 0);
    fcntl(journal.fd, F_SETFL, O_DIRECT); /* where the file system has it */
    for (size_t size = 0; size < JOURNAL_BYTES; size += sizeof zeros) {
        require(write(journal.fd, zeros, sizeof zeros) == sizeof zeros, name);
    }
    fsync(journal.fd);
    journal.sync_s = 1;
    for (double first = now(); journal.sync_s >= SLOW_SYNC_S && now() - first < 0.5;) {
        double began = now();
        require(pwrite(journal.fd, zeros, PAGE, 0) == PAGE && fdatasync(journal.fd) == 0, name);
        double took = now() - began;
        journal.sync_s = took < journal.sync_s ? took : journal.sync_s;
    }
    for (int count = 0; journal.sync_s >= SLOW_SYNC_S && count < MAX_SYNCS_IN_FLIGHT; count++) {
        start_thread(sync_frames);
    }
}
