/* The limit: a replicated log that does only what no other can leave out. It receives requests, sends them to two followers, writes and
 * syncs them, counts a majority, and answers. It has no elections, no checks, no index and no reads.
 *
 * usage: limit PORT FILE SYNC                                                     a follower
 *        limit PORT FILE SYNC ANSWER_SIZE ERROR_AT FOLLOWER_PORT FOLLOWER_PORT    the leader
 *   SYNC          1: fdatasync before anything is acknowledged; 0: the page cache is enough
 *                 2 more: the file grows, as that of a log which keeps its records; its blocks are reserved, and its pages new
 *   ANSWER_SIZE   bytes of an answer. Those before ERROR_AT + 10 are as in Kafka's: length, correlation id, .. error code, offset
 * One process is one thread. It prints "ready" when it listens, and ends when a connection between the three does.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/uio.h>
#include <unistd.h>

enum { MAX_CONNECTIONS = 1000, MAX_WAITERS = 1 << 17, MAX_ANSWERS = 1 << 16, BUFFER = 4 << 20, EVENTS = 1000 };
static const uint64_t RING = 64 << 20;  /* the file is written round and round: its blocks are there, and no write makes it longer */

typedef struct { int fd, is_follower; size_t size, eaten; char *buffer; } Connection;
typedef struct { uint64_t end; uint32_t id; Connection *client; } Waiter;

static const uint64_t RESERVED = 8 << 20;
static int file, syncs, grows, poller;
static uint64_t end, offset;
static uint64_t reserved, followed[2];          /* up to where each follower has the log */
static Connection *followers[2];
static Waiter waiters[MAX_WAITERS];     /* a ring */
static unsigned first_waiter, last_waiter;
static size_t answer_size, error_at;

static void die(const char *what) { perror(what); exit(1); }

static void prepare(const char *path) {
    static char zeros[1 << 20];
    file = open(path, O_RDWR | O_CREAT, 0600);
    if (file < 0) die(path);
    for (uint64_t at = 0; !grows && at < RING + BUFFER; at += sizeof zeros)
        if (pwrite(file, zeros, sizeof zeros, at) != sizeof zeros) die("pwrite");
    fsync(file);
}

static void append(struct iovec *pieces, int count, size_t size) {
    for (; grows && reserved < end + size; reserved += RESERVED)
        if (fallocate(file, 0, reserved, RESERVED)) die("fallocate");
    if (pwritev(file, pieces, count, grows ? end : end % RING) != (ssize_t)size) die("pwritev");
    if (syncs) fdatasync(file);
    end += size;
}

static int listen_on(int port) {
    struct sockaddr_in at = {.sin_family = AF_INET, .sin_port = htons(port), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    int fd = socket(AF_INET, SOCK_STREAM, 0), one = 1;
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &one, sizeof one);
    if (bind(fd, (struct sockaddr *)&at, sizeof at) || listen(fd, MAX_CONNECTIONS)) die("listen");
    puts("ready");
    fflush(stdout);
    return fd;
}

static Connection *join(int fd) {
    Connection *c = calloc(1, sizeof *c);
    int one = 1;
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
    setsockopt(fd, IPPROTO_TCP, TCP_CONGESTION, "cubic", 5);
    c->fd = fd;
    c->buffer = malloc(BUFFER);
    struct epoll_event e = {.events = EPOLLIN, .data.ptr = c};
    epoll_ctl(poller, EPOLL_CTL_ADD, fd, &e);
    return c;
}

/* Whatever bytes come are the log. */
static void follow(int listener) {
    Connection *leader = join(accept(listener, NULL, NULL));
    for (ssize_t n; (n = recv(leader->fd, leader->buffer, BUFFER, 0)) > 0; ) {
        struct iovec piece = {leader->buffer, n};
        append(&piece, 1, n);
        if (send(leader->fd, &end, sizeof end, MSG_NOSIGNAL) < 0) break;
    }
}

/* Answer what a majority has: this process and one follower. All answers that a client gets in a row leave at once. */
static void answer(void) {
    static char answers[MAX_ANSWERS];
    uint64_t most = followed[0] > followed[1] ? followed[0] : followed[1];
    while (first_waiter != last_waiter && waiters[first_waiter % MAX_WAITERS].end <= most) {
        Connection *client = waiters[first_waiter % MAX_WAITERS].client;
        size_t size = 0;
        for (; first_waiter != last_waiter && size + answer_size <= sizeof answers; first_waiter++, size += answer_size) {
            Waiter *w = &waiters[first_waiter % MAX_WAITERS];
            if (w->client != client || w->end > most) break;
            uint32_t length = htonl(answer_size - 4), id = htonl(w->id);
            uint64_t given = htobe64(offset++);
            memcpy(answers + size, &length, 4);
            memcpy(answers + size + 4, &id, 4);
            memcpy(answers + size + error_at + 2, &given, 8);
        }
        if (client->fd >= 0) send(client->fd, answers, size, MSG_NOSIGNAL);
    }
}

/* A follower says how long its log is, after every write. */
static void count_follower(Connection *c) {
    size_t rest = c->size % 8;
    if (c->size >= 8) memcpy(&followed[c == followers[1]], c->buffer + c->size - rest - 8, 8);
    memmove(c->buffer, c->buffer + c->size - rest, rest);
    c->size = rest;
}

static void leave(Connection *c) {
    if (c->is_follower) exit(0);
    close(c->fd);
    free(c->buffer);
    c->fd = -1;  /* what waits for an answer still points to the rest of it */
}

/* Find the whole requests among the bytes that a client has sent. `total`: bytes of the turn's requests before these. */
static size_t cut(Connection *c, uint64_t total) {
    for (c->eaten = 0; c->size - c->eaten >= 12; ) {
        uint32_t length, id;
        memcpy(&length, c->buffer + c->eaten, 4);
        memcpy(&id, c->buffer + c->eaten + 8, 4);
        length = ntohl(length) + 4;
        if (length > BUFFER || last_waiter - first_waiter == MAX_WAITERS) { fprintf(stderr, "too much for the limit\n"); exit(1); }
        if (c->size - c->eaten < length) break;
        c->eaten += length;
        waiters[last_waiter++ % MAX_WAITERS] = (Waiter){end + total + c->eaten, ntohl(id), c};
    }
    return c->eaten;
}

/* One turn: all that came is one message to each follower, one write, one sync. */
static void replicate(Connection **clients, int count) {
    struct iovec pieces[EVENTS];
    size_t total = 0;
    for (int i = 0; i < count; i++) {
        pieces[i] = (struct iovec){clients[i]->buffer, clients[i]->eaten};
        total += clients[i]->eaten;
    }
    struct msghdr message = {.msg_iov = pieces, .msg_iovlen = count};
    for (int i = 0; i < 2; i++)
        if (sendmsg(followers[i]->fd, &message, MSG_NOSIGNAL) != (ssize_t)total) die("a follower");
    append(pieces, count, total);
    for (int i = 0; i < count; i++) {
        Connection *c = clients[i];
        memmove(c->buffer, c->buffer + c->eaten, c->size - c->eaten);
        c->size -= c->eaten;
    }
}

static void lead(int listener) {
    struct epoll_event events[EVENTS], e = {.events = EPOLLIN, .data.ptr = NULL};
    epoll_ctl(poller, EPOLL_CTL_ADD, listener, &e);
    for (;;) {
        Connection *clients[EVENTS];
        int n = epoll_wait(poller, events, EVENTS, -1), count = 0;
        uint64_t total = 0;
        for (int i = 0; i < n; i++) {
            Connection *c = events[i].data.ptr;
            if (!c) { join(accept(listener, NULL, NULL)); continue; }
            ssize_t got = recv(c->fd, c->buffer + c->size, BUFFER - c->size, 0);
            if (got <= 0) { leave(c); continue; }
            c->size += got;
            if (c->is_follower) {
                count_follower(c);
            } else if (cut(c, total)) {
                total += c->eaten;
                clients[count++] = c;
            }
        }
        if (count) replicate(clients, count);
        answer();
    }
}

int main(int argc, char **argv) {
    if (argc != 4 && argc != 8) { fprintf(stderr, "limit PORT FILE SYNC [ANSWER_SIZE ERROR_AT FOLLOWER_PORT FOLLOWER_PORT]\n"); return 2; }
    syncs = atoi(argv[3]) & 1, grows = atoi(argv[3]) & 2;
    poller = epoll_create1(0);
    prepare(argv[2]);
    if (argc == 4) {
        follow(listen_on(atoi(argv[1])));
        return 0;
    }
    answer_size = atoi(argv[4]), error_at = atoi(argv[5]);
    for (int i = 0; i < 2; i++) {
        struct sockaddr_in to = {.sin_family = AF_INET, .sin_port = htons(atoi(argv[6 + i])), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
        int fd = socket(AF_INET, SOCK_STREAM, 0);
        if (connect(fd, (struct sockaddr *)&to, sizeof to)) die("connect");
        followers[i] = join(fd);
        followers[i]->is_follower = 1;
    }
    lead(listen_on(atoi(argv[1])));
}
