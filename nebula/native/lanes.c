/* Lanes: the everyday traffic of partitions, carried out while Python waits for events. `broker/replicas/fast_path.py` is the other half.

   Python lends partitions in which nothing unusual happens, and connections. This file cuts their frames, appends, relays, syncs, counts
   and answers. It makes no call of the system itself, but uses its `Hands`: those of `wait.c`, or a simulator's (`play`).

   Invariants:

   1. Python's state is true whenever Python runs. Each return reports how far every lane has come, and Python notes all of that before it
      makes any other call.
   2. A lane only accepts. It never refuses, cuts, elects or begins a segment: whatever it does not know goes to Python as it came.
   3. Whoever changes a replica in Python takes its lane back. No client finds it then.
   4. Nothing is acknowledged beyond what a sync has covered that began after the write (durability rule 1). Nothing is synced here while
      a round of Python's runs: a failure is told to only one of two who sync a file. After a failed sync nothing leaves (durability rule 3).
   5. A client's answers leave in the order of its requests. They wait here while Python owes it earlier ones, and in front of a request
      that is not everyday the client goes back to Python, with all that it is owed.
   6. A descriptor's number is forgotten before Python waits again after closing it. */

extern void *realloc(void *, size_t);
extern void free(void *);

enum {
    MOST_PEERS = 8, MOST_OWED = 256, MOST_PARTS = 256, SLOTS = 1024, BUCKETS = 27, MARKED_EVERY = 16 << 10,
    GATHERED = 8 << 10,       /* batches that are smaller on average are copied together; larger ones are sent and written where they came */
    NOTED_AFTER = 1 << 20,    /* bytes of a lane after which Python looks again at the windows of followers, and at what is cached */
    TURN_BYTES = 2 << 20,     /* with so much no more clients are read in a turn */
    CLIENT_FRAME = 4 << 20, PEER_FRAME = 16 << 20,
    END_SIZE = 78,            /* of the batch that ends a transaction (nebula/records/control.py) */
    CLIENTS_HOLD = 128 << 20, /* in the buffers of all lent clients */
};
enum { NO_SPACE = 28, NO_QUOTA = 122 };                                        /* errno of Linux */
enum { APPEND = 4, REPLY = 5, HEAD = 13, APPEND_HEAD = 56, REPLY_BODY = 24 };  /* nebula/raft/codec.py */
enum { CLIENT, INLET, OUTLET };                                                /* a peer's connection is read, or written */
enum { RETURNED, UNSENT, SEALED, FRAME };                                      /* what is left to Python */

/* ── memory that grows ── */

typedef struct { uint8_t *bytes; size_t size, room; } Array;
typedef struct { const uint8_t *bytes; size_t size; } Part;  /* struct iovec */
#define COUNT(array, Type) ((array).size / sizeof(Type))
#define EACH(Type, each, array) \
    for (__typeof__(Type) *each = (Type *)(array).bytes, *end_ = each ? each + COUNT(array, Type) : 0; each != end_; each++)
#define PUSH(array, Type, ...) (*(Type *)extend(&(array), sizeof(Type)) = (Type)__VA_ARGS__)

/* Without memory nobody can be told what was taken. A process that ends has promised nothing wrong. */
static void *resized(void *memory, size_t size) {
    if (!(memory = realloc(memory, size))) Py_FatalError("no memory for lanes");
    return memory;
}

static void *zeros(size_t size) { return memset(resized(NULL, size), 0, size); }

static uint8_t *extend(Array *array, size_t more) {
    if (array->size + more > array->room) array->bytes = resized(array->bytes, array->room = 2 * (array->size + more));
    array->size += more;
    return array->bytes + array->size - more;
}

static void drop_front(Array *array, size_t bytes) {
    if ((array->size -= bytes)) memmove(array->bytes, array->bytes + bytes, array->size);
}

/* ── what there is ── */

/* A follower or learner of a lane that leads; the leader of one that follows. Without an outlet Python feeds it. */
typedef struct { int sender, outlet, votes, heard, passed_on; int64_t match, round; } Peer;

typedef struct Lane {
    Run run;  /* its `offset` includes what was taken in this turn, and its `room` is what may still be taken */
    struct Lane *next;
    int64_t group, end, size, newest, marked, last, crc, persisted, commit, round, wake_at;
    int file, lent, leads, caching, peers, owed, in_turn, moved, synced, error;
    Peer peer[MOST_PEERS];
    int64_t bytes, batches, syncs; PyObject *marks, *unwritten;  /* since the last report */
    Array unnoted;                                               /* END_SIZE bytes of each batch whose producer Python has to note */
    Array parts; size_t taken;                                   /* what clients have sent in this turn */
    uint8_t head[4 + HEAD + APPEND_HEAD];                        /* of its message in this turn */
} Lane;

/* A batch whose commit a client waits for. The last one of a request has the size of the answer. */
typedef struct { Lane *lane; int64_t end; double began; int answer, version; uint8_t header[HEADER_SIZE]; } Owed;

typedef struct {
    int number, kind, sender, free, returned, hungry, requests;
    uint8_t *buffer; size_t at, have, room;  /* what has come and is not taken lies between `at` and `have` */
    PyObject *grants, *who, *asks;           /* a client may publish to these partitions if its requests name `who`; it `asks` for more */
    Array answers, owed, out;
    uint8_t head[5];
    int64_t taken, allowance; double heard;  /* publishes; bytes of batches that its quota has room for */
    void *tls[3];                            /* for `wait.c` */
} Stream;

typedef struct { int64_t count[BUCKETS]; double seconds[BUCKETS]; int any; } Timings;
typedef struct Lanes Lanes;

/* `write` and `sync` return 0 or an errno. `send` returns how many bytes were taken. `hurry` lets the disk begin, and promises nothing. */
typedef struct {
    int (*write)(Lanes *, int file, const Part *, size_t parts, int64_t at);
    void (*hurry)(int file);
    int (*sync)(Lanes *, int file);
    size_t (*send)(Lanes *, Stream *, const Part *, size_t parts);
    double (*now)(Lanes *);
} Hands;

struct Lanes {
    const Hands *hands; PyObject *simulator, *left;
    Lane *slot[SLOTS];
    Array streams, turn, moved, owing, sending, heard, written, gathered, sealed;
    int64_t most_files, most_bytes; double quick_s; int round_runs;  /* what may be synced here */
    int cut_at;                                                      /* after so many files the time for syncs was over */
    int wanted, due, failed, without_lane;                           /* Python is wanted; answers may be due; the errno that has ended all */
    size_t held, turn_bytes, turns; double now;
    Timings answered, synced;
    Request request;
};

static Lane **slot_of(Lanes *all, int64_t group) {
    Lane **slot = &all->slot[(uint64_t)group % SLOTS];
    while (*slot && (*slot)->group != group) slot = &(*slot)->next;
    return slot;
}

static Lane *lent_lane(Lanes *all, int64_t group) {
    Lane *lane = *slot_of(all, group);
    return lane && lane->lent ? lane : NULL;
}

static Stream *stream_of(Lanes *all, int64_t number) {
    return number >= 0 && (size_t)number < COUNT(all->streams, Stream *) ? ((Stream **)all->streams.bytes)[number] : NULL;
}

static void clear(PyObject **object) {
    if (*object) Py_DecRef(*object);
    *object = NULL;
}

static void free_lane(Lane **slot) {
    Lane *lane = *slot;
    *slot = lane->next;
    clear(&lane->run.producers), clear(&lane->marks), clear(&lane->unwritten), free(lane->parts.bytes), free(lane->unnoted.bytes), free(lane);
}

/* A lane that was taken back stays while answers wait for its commit. */
static void free_if_unused(Lanes *all, Lane *lane) {
    if (!lane->lent && !lane->owed && !lane->moved) free_lane(slot_of(all, lane->group));
}

static int is_stopped(const Lanes *all) { return all->failed || PyErr_Occurred(); }

static void observe(Timings *timings, double seconds) {
    int bucket = seconds < 1e-6 ? 0 : seconds > 30 ? BUCKETS - 1 : 64 - __builtin_clzll((uint64_t)(seconds * 1e6) | 1);
    timings->count[bucket]++, timings->seconds[bucket] += seconds, timings->any = 1;
}

/* The bytes of some parts, but for the first `skip`, as a bytearray. */
static PyObject *joined(const Part *parts, size_t count, size_t skip) {
    size_t size = 0;
    for (size_t i = 0; i < count; i++) size += parts[i].size;
    PyObject *made = PyByteArray_FromStringAndSize(NULL, (Py_ssize_t)(size - skip));
    char *to = made ? PyByteArray_AsString(made) : NULL;
    for (const Part *part = parts; made && part < parts + count; part++) {
        size_t from = skip < part->size ? skip : part->size;
        if (part->size > from) memcpy(to, part->bytes + from, part->size - from);
        to += part->size - from, skip -= from;
    }
    return made;
}

static void leave(Lanes *all, int what, const Stream *stream, PyObject *bytes) {
    all->wanted = 1;
    if (bytes) append(all->left, Py_BuildValue("(iiN)", what, stream->number, bytes));
}

static void give_back(Lanes *all, Stream *stream) {
    if (!stream->returned) leave(all, RETURNED, stream, or_none(NULL));
    stream->returned = 1;
}

static void touch(Lanes *all, Lane *lane) {
    if (!lane->in_turn) PUSH(all->turn, Lane *, {lane});
    if (!lane->moved) PUSH(all->moved, Lane *, {lane});
    lane->in_turn = lane->moved = 1;
}

/* ── logs ── */

static int64_t size_of(const uint8_t *batch) { return (int64_t)(int32_t)big_endian(batch + 8, 4) + LENGTH_FROM; }

/* These batches are in the file now. */
static void wrote(Lanes *all, Lane *lane, const Part *part) {
    for (const uint8_t *h = part->bytes; h < part->bytes + part->size; h += size_of(h)) {
        if (lane->size - lane->marked >= MARKED_EVERY) {
            append(lane->marks, Py_BuildValue("(LLL)", (long long)lane->size, (long long)lane->end, (long long)lane->newest));
            lane->marked = lane->size;
        }
        if (!(h[22] & CONTROL) && newest_of(h) > lane->newest) lane->newest = newest_of(h);
        lane->last = lane->size, lane->crc = (int64_t)big_endian(h + 17, 4), lane->batches++;
        lane->size += size_of(h), lane->end += (int64_t)big_endian(h + 23, 4) + 1;
    }
    lane->bytes += (int64_t)part->size;
    all->wanted |= (lane->leads || lane->caching) && lane->bytes >= NOTED_AFTER;
}

/* Returns 1 if it is written. On a full disk the lane takes nothing more; after any other error none does (durability rule 3). */
static int write_parts(Lanes *all, Lane *lane, const Part *parts, size_t count) {
    if (!(lane->error = all->hands->write(all, lane->file, parts, count, lane->size))) return 1;
    lane->lent = 0, all->wanted = 1;
    if (lane->error != NO_SPACE && lane->error != NO_QUOTA) all->failed = lane->error;
    return 0;
}

static void set_commit(Lanes *all, Lane *lane, int64_t commit) {
    if (commit <= lane->commit) return;
    lane->commit = commit;
    all->due |= lane->owed > 0, all->wanted |= commit >= lane->wake_at;
}

/* Commit what a majority of the voters has on disk. All of these offsets are of the lane's term (acknowledgement rule 1). */
static void count(Lanes *all, Lane *lane) {
    int64_t have[MOST_PEERS + 1] = {lane->persisted};
    int voters = 1;
    for (const Peer *peer = lane->peer; peer < lane->peer + lane->peers; peer++) {
        if (!peer->votes) continue;
        int at = voters++;
        for (; at && have[at - 1] < peer->match; at--) have[at] = have[at - 1];
        have[at] = peer->match;
    }
    set_commit(all, lane, have[voters / 2]);
}

/* ── what other nodes send ── */

static int64_t number_at(const uint8_t *bytes, int field) { return (int64_t)big_endian(bytes + 8 * field, 8); }

/* Is this whole batch the end of a transaction, byte for byte as leaders write it? */
static int is_end(const uint8_t *h) {
    return size_of(h) == END_SIZE && big_endian(h + 21, 2) == (CONTROL | TRANSACTIONAL) && !big_endian(h + 23, 4) && big_endian(h + 57, 4) == 1
        && !memcmp(h + HEADER_SIZE, "\x20\0\0\0\x08\0\0\0", 8) && h[69] <= 1 && h[70] == 12 && !h[77];
}

/* Python alone knows which transactions are open. So it notes a batch that begins or ends one, and all that come behind it until then. */
static void note_followed(Lanes *all, Lane *lane, const uint8_t *h) {
    int transactional = h[22] & TRANSACTIONAL;
    if (!transactional && (int64_t)big_endian(h + 43, 8) < 0) return;
    if (lane->unnoted.size || h[22] & CONTROL || (transactional && !is_in_transaction(lane->run.producers, h))) {
        memcpy(memset(extend(&lane->unnoted, END_SIZE), 0, END_SIZE), h, h[22] & CONTROL ? END_SIZE : HEADER_SIZE);
        all->wanted |= lane->unnoted.size >= MOST_OWED * END_SIZE;
    } else lane->run.grown += note(lane->run.producers, h, transactional);
}

/* An append whose batches just continue the log is written from where it came. Returns 1 if so. */
static int take_append(Lanes *all, Lane *lane, const uint8_t *body, int64_t size) {
    Part run = {body + APPEND_HEAD, (size_t)(size - APPEND_HEAD)};
    int64_t term = lane->run.term, offset = lane->end, at = 0;
    if (size <= APPEND_HEAD || (int64_t)run.size > lane->run.room) return 0;
    if (number_at(body, 0) != term || number_at(body, 1) != offset || number_at(body, 4) != term) return 0;
    while (at < (int64_t)run.size) {
        const uint8_t *h = run.bytes + at;
        if (!is_next(h, (int64_t)run.size - at, offset, term) || (h[22] & CONTROL && !is_end(h))) return 0;
        offset += (int64_t)big_endian(h + 23, 4) + 1, at += size_of(h);
    }
    if (offset != number_at(body, 5)) return 0;
    touch(all, lane);
    if (!write_parts(all, lane, &run, 1)) return 0;
    for (const uint8_t *h = run.bytes; h < run.bytes + run.size; h += size_of(h)) note_followed(all, lane, h);
    wrote(all, lane, &run);
    lane->run.room -= (int64_t)run.size, lane->taken += run.size, all->turn_bytes += run.size;
    if (number_at(body, 6) > lane->round) lane->round = number_at(body, 6);
    if (number_at(body, 2) == term) set_commit(all, lane, number_at(body, 3) < offset ? number_at(body, 3) : offset);
    return 1;
}

static int take_reply(Lanes *all, Lane *lane, Peer *peer, const uint8_t *body, int64_t size) {
    if (size != REPLY_BODY || number_at(body, 0) != lane->run.term || peer->outlet < 0) return 0;
    int64_t match = number_at(body, 1), round = number_at(body, 2);
    if (match < peer->match || match > lane->end) return 0;
    peer->match = match, peer->heard = 1;
    if (round > peer->round) peer->round = round;
    touch(all, lane), count(all, lane);
    return 1;
}

/* One message of Raft. Returns 0 if it is for Python; then so are the later ones of this peer for this lane, which must not overtake it. */
static int take_message(Lanes *all, int sender, const uint8_t *message, int64_t size) {
    Lane *lane = size >= HEAD ? lent_lane(all, (int64_t)big_endian(message + 1, 4)) : NULL;
    for (Peer *peer = lane ? lane->peer : NULL; lane && peer < lane->peer + lane->peers; peer++) {
        if (peer->sender != sender) continue;
        if (!peer->passed_on && (int64_t)big_endian(message + 5, 8) == lane->run.term && *message == (lane->leads ? REPLY : APPEND)
            && (lane->leads ? take_reply(all, lane, peer, message + HEAD, size - HEAD) : take_append(all, lane, message + HEAD, size - HEAD)))
            return 1;
        if (lane->leads) peer->passed_on = 1, touch(all, lane);  /* a follower's log takes no append behind a missing one anyway */
    }
    return 0;
}

/* A frame of another node. What is not everyday in it goes to Python, as a frame again. */
static void take_frame(Lanes *all, Stream *stream, const uint8_t *frame, int64_t size) {
    if (!stream->heard) PUSH(all->heard, Stream *, {stream});
    stream->heard = all->now;
    if (size == 1 && *frame == 'B') return;
    Array *rest = &stream->out;
    PUSH(*rest, Part, {frame, 1});
    int64_t at = 1;
    for (int64_t length; *frame == 'R' && size - at >= 4 && (length = (int64_t)big_endian(frame + at, 4)) <= size - at - 4; at += 4 + length)
        if (is_stopped(all) || !take_message(all, stream->sender, frame + at + 4, length)) PUSH(*rest, Part, {frame + at, (size_t)(4 + length)});
    if (at < size || *frame != 'R') PUSH(*rest, Part, {frame + at, (size_t)(size - at)});
    if (COUNT(*rest, Part) > 1) leave(all, FRAME, stream, joined((Part *)rest->bytes, COUNT(*rest, Part), 0));
    rest->size = 0;
}

/* ── what clients send ── */

static Run *run_of_group(void *lanes, PyObject *group) {
    Lane *lane = lent_lane(lanes, PyLong_AsLongLong(group));
    if (lane && lane->leads) return &lane->run;
    ((Lanes *)lanes)->without_lane = 1;
    return NULL;
}

/* Is it an everyday publish of what the client was granted? If only a grant is missing, the stream `asks` for one. */
static int is_everyday(Lanes *all, Stream *stream, Frame frame) {
    Request *request = &all->request;
    int missing = 0;
    char *who; Py_ssize_t size;
    if (!read_head(&frame, request) || PyBytes_AsStringAndSize(stream->who, &who, &size)) return 0;
    int known = size == request->who_size && !memcmp(who, request->who, (size_t)size);
    all->without_lane = 0;
    int everyday = known && read_rows(&frame, stream->grants, run_of_group, all, request, &missing);
    if (!known || (missing && !all->without_lane)) stream->asks = PyBytes_FromStringAndSize((const char *)request->who, request->who_size);
    int64_t left = stream->allowance;
    for (const Row *row = request->row; everyday && row < request->row + request->rows; row++)
        everyday = row->size <= row->run->room && (left -= row->size) >= 0;
    return everyday;
}

/* Stamp the batches of a publish where they came, and keep its answer until it is true. Returns 0 if it is not everyday. */
static int take_publish(Lanes *all, Stream *stream, const uint8_t *frame, int64_t size) {
    Request *request = &all->request;
    if (stream->requests >= MOST_OWED || !is_everyday(all, stream, (Frame){frame, frame + size, 0})) return 0;
    if (!stream->owed.size) PUSH(all->owing, Stream *, {stream});
    for (Row *row = request->row; row < request->row + request->rows; row++) {
        Lane *lane = (Lane *)row->run;
        stamp(row);
        PUSH(lane->parts, Part, {row->batch, (size_t)row->size});
        lane->run.room -= row->size, lane->taken += (size_t)row->size, all->turn_bytes += (size_t)row->size, lane->owed++;
        stream->allowance -= row->size, touch(all, lane);
        Owed *owed = (Owed *)extend(&stream->owed, sizeof(Owed));
        *owed = (Owed){lane, lane->run.offset, all->now, 0, request->version, {0}};
        memcpy(owed->header, row->batch, HEADER_SIZE);
    }
    Out out = {NULL, 0};
    write_answer(&out, request, 0);
    Py_ssize_t bytes = out.at;
    out = (Out){extend(&stream->answers, (size_t)bytes), 0};
    write_answer(&out, request, bytes - 4);
    ((Owed *)(stream->owed.bytes + stream->owed.size))[-1].answer = (int)bytes;
    stream->requests++, stream->taken++;
    return 1;
}

/* ── streams ── */

static size_t largest_frame(const Stream *stream) { return stream->kind == CLIENT ? CLIENT_FRAME : PEER_FRAME; }

/* Make room behind what has come: for `least` bytes, and for the frame that has begun. Large frames get room for several, so that few are
   moved. Bytes may move by this, so it is not called between a `take_frames` of the stream and the end of that turn. */
static void make_room(Lanes *all, Stream *stream, size_t least) {
    size_t begun = stream->have - stream->at, frame = begun >= 4 ? 4 + big_endian(stream->buffer + stream->at, 4) : 0;
    size_t need = frame > begun + least && frame <= 4 + largest_frame(stream) ? frame : begun + least;
    if (begun && stream->at + need <= stream->room) return;
    if (begun) memmove(stream->buffer, stream->buffer + stream->at, begun);
    stream->at = 0, stream->have = begun;
    if (need <= stream->room) return;
    size_t room = need + (3 * need < CLIENT_FRAME ? 3 * need : CLIENT_FRAME);
    if (stream->kind == CLIENT) all->held += room - stream->room;
    stream->buffer = resized(stream->buffer, stream->room = room);
}

static void feed(Lanes *all, Stream *stream, const void *bytes, size_t size) {
    if (!size) return;
    make_room(all, stream, size);
    memcpy(stream->buffer + stream->have, bytes, size);
    stream->have += size;
}

/* Take the whole frames that have come. */
static void take_frames(Lanes *all, Stream *stream) {
    while (stream->have - stream->at >= 4 && !is_stopped(all)) {
        const uint8_t *frame = stream->buffer + stream->at + 4;
        size_t size = big_endian(frame - 4, 4);
        int whole = size <= stream->have - stream->at - 4;
        if (!size || size > largest_frame(stream) || (stream->kind == CLIENT && !whole && all->held + size > CLIENTS_HOLD)) {
            give_back(all, stream);
            return;
        }
        if (!whole) break;
        if (stream->kind == INLET) take_frame(all, stream, frame, (int64_t)size);
        else if (!take_publish(all, stream, frame, (int64_t)size)) { give_back(all, stream); return; }
        stream->at += 4 + size;
    }
    if (stream->kind == CLIENT && all->held > CLIENTS_HOLD) give_back(all, stream);
}

/* What a socket does not take, Python keeps; all behind it goes that way too, until Python says that the connection is free. */
static void send_parts(Lanes *all, Stream *stream, const Part *parts, size_t count) {
    size_t size = 0, sent = stream->free ? all->hands->send(all, stream, parts, count) : 0;
    for (size_t i = 0; i < count; i++) size += parts[i].size;
    if (sent < size && !is_stopped(all)) stream->free = 0, leave(all, UNSENT, stream, joined(parts, count, sent));
}

/* Add to the one frame that a peer gets in this turn. */
static void queue(Lanes *all, int outlet, const Part *parts, size_t count) {
    Stream *stream = stream_of(all, outlet);
    if (!stream || stream->kind != OUTLET) return;
    if (!stream->out.size) PUSH(all->sending, Stream *, {stream}), PUSH(stream->out, Part, {stream->head, sizeof stream->head});
    memcpy(extend(&stream->out, count * sizeof *parts), parts, count * sizeof *parts);
}

static void flush(Lanes *all) {
    EACH(Stream *, each, all->sending) {
        Stream *stream = *each;
        size_t size = 0;
        EACH(Part, part, stream->out) size += part->size;
        put(stream->head, size - 4, 4), stream->head[4] = 'R';
        if (!is_stopped(all)) send_parts(all, stream, (Part *)stream->out.bytes, COUNT(stream->out, Part));
        stream->out.size = 0;
    }
    all->sending.size = 0;
}

/* Send a client the answers that are true, from its oldest request on. */
static void answer_client(Lanes *all, Stream *stream) {
    size_t rows = 0, bytes = 0;
    Owed *first = (Owed *)stream->owed.bytes;
    EACH(Owed, owed, stream->owed) {
        if (owed->lane->commit < owed->end) break;
        if (owed->answer) rows = (size_t)(owed - first) + 1, bytes += (size_t)owed->answer;
    }
    if (!rows) return;
    send_parts(all, stream, &(Part){stream->answers.bytes, bytes}, 1);
    for (Owed *owed = first; owed < first + rows; owed++) {
        if (owed->answer) stream->requests--, observe(&all->answered, all->now - owed->began);
        owed->lane->owed--, free_if_unused(all, owed->lane);
    }
    drop_front(&stream->owed, rows * sizeof(Owed)), drop_front(&stream->answers, bytes);
    if (!stream->free) give_back(all, stream);
}

static void answer_clients(Lanes *all) {
    if (!all->due) return;
    Stream **kept = (Stream **)all->owing.bytes;
    EACH(Stream *, each, all->owing) {
        if ((*each)->free && !is_stopped(all)) answer_client(all, *each);
        if ((*each)->owed.size) *kept++ = *each;
    }
    all->owing.size = (size_t)((uint8_t *)kept - all->owing.bytes), all->due = 0;
}

/* ── the end of a turn ── */

static Part message(Lane *lane, int kind, const int64_t *fields, size_t count, size_t batches) {
    size_t size = HEAD + 8 * count;
    put(lane->head, size + batches, 4), lane->head[4] = (uint8_t)kind;
    put(lane->head + 5, (uint64_t)lane->group, 4), put(lane->head + 9, (uint64_t)lane->run.term, 8);
    for (size_t i = 0; i < count; i++) put(lane->head + 4 + HEAD + 8 * i, (uint64_t)fields[i], 8);
    return (Part){lane->head, 4 + size};
}

static int is_gathered(const Lane *lane) {
    size_t parts = COUNT(lane->parts, Part);
    return parts > 1 && (parts > MOST_PARTS || lane->taken < parts * GATHERED);
}

/* Send followers what clients have sent. It may leave before it is on this disk (durability rule 2). */
static void relay(Lanes *all) {
    size_t small = 0;
    EACH(Lane *, each, all->turn) small += is_gathered(*each) ? (*each)->taken : 0;
    all->gathered.size = 0;
    uint8_t *to = small ? extend(&all->gathered, small) : NULL;
    EACH(Lane *, each, all->turn) {
        Lane *lane = *each;
        if (!lane->parts.size) continue;
        if (is_gathered(lane)) {
            Part whole = {to, lane->taken};
            EACH(Part, part, lane->parts) memcpy(to, part->bytes, part->size), to += part->size;
            lane->parts.size = 0, PUSH(lane->parts, Part, {whole.bytes, whole.size});
        }
        int64_t term = lane->run.term, fields[] = {term, lane->end, term, lane->commit, term, lane->run.offset, lane->round};
        Part head = message(lane, APPEND, fields, 7, lane->taken);
        for (const Peer *peer = lane->peer; peer < lane->peer + lane->peers; peer++)
            queue(all, peer->outlet, &head, 1), queue(all, peer->outlet, (Part *)lane->parts.bytes, COUNT(lane->parts, Part));
    }
    flush(all);
}

static void write_taken(Lanes *all) {
    EACH(Lane *, each, all->turn) {
        Lane *lane = *each;
        Part *parts = (Part *)lane->parts.bytes;
        size_t count = COUNT(lane->parts, Part);
        lane->parts.size = 0;
        if (!count || is_stopped(all)) continue;
        if (write_parts(all, lane, parts, count)) for (size_t i = 0; i < count; i++) wrote(all, lane, parts + i);
        else if (!is_stopped(all)) lane->unwritten = joined(parts, count, 0);
    }
}

static int was_written(const Lane *lane) { return lane->taken && !lane->error; }

/* Sync what the turn has written, if the disk is expected to be quick, and for as long as it is. The rest is left to Python's next round. */
static void sync_written(Lanes *all) {
    int64_t bytes = 0;
    all->written.size = 0;
    EACH(Lane *, each, all->turn)
        if (was_written(*each) && !(*each)->caching) PUSH(all->written, Lane *, {*each}), bytes += (int64_t)(*each)->taken;
    if (!bytes || is_stopped(all)) return;
    Lane **lanes = (Lane **)all->written.bytes;
    int count = (int)COUNT(all->written, Lane *), done = 0;
    if (count > all->most_files || bytes >= all->most_bytes) {
        all->most_files = 0, all->wanted |= !all->round_runs;  /* the end of a round wakes Python anyway */
        return;
    }
    double began = all->hands->now(all);
    for (int i = 0; count > 1 && i < count; i++) all->hands->hurry(lanes[i]->file);
    do {
        if ((all->failed = all->hands->sync(all, lanes[done]->file))) { all->wanted = 1; return; }
        lanes[done++]->synced = 1, all->now = all->hands->now(all);
    } while (done < count && all->now - began < all->quick_s);
    observe(&all->synced, all->now - began);
    if (all->now - began >= all->quick_s) all->most_files = 0, all->wanted = 1, all->cut_at = done;
}

static void end_turn(Lanes *all) {
    relay(all);
    answer_clients(all);
    write_taken(all);
    sync_written(all);
    EACH(Lane *, each, all->turn) {
        Lane *lane = *each;
        if (was_written(lane) && (lane->synced || lane->caching) && !is_stopped(all)) {
            lane->persisted = lane->end, lane->syncs += !lane->caching;
            int64_t fields[] = {lane->run.term, lane->persisted, lane->round};
            if (lane->leads) count(all, lane);
            else { Part reply = message(lane, REPLY, fields, 3, 0); queue(all, lane->peer->outlet, &reply, 1); }
        }
        lane->in_turn = lane->synced = 0, lane->taken = 0;
    }
    all->turn.size = all->turn_bytes = 0;
    flush(all);
    answer_clients(all);
}

/* ── what Python is told ── */

static PyObject *row_of(Lane *lane) {
    PyObject *peers = PyList_New(0);
    for (Peer *peer = lane->peer; peers && peer < lane->peer + lane->peers; peer->heard = peer->passed_on = 0, peer++)
        if (peer->heard) append(peers, Py_BuildValue("(iLL)", peer->sender, (long long)peer->match, (long long)peer->round));
    PyObject *row = Py_BuildValue(
        "(LLLLLLLLNLLLNiNN)", (long long)lane->group, (long long)lane->end, (long long)lane->bytes, (long long)lane->batches,
        (long long)lane->newest, (long long)lane->last, (long long)lane->crc, (long long)lane->syncs, lane->marks, (long long)lane->run.grown,
        (long long)lane->persisted, (long long)lane->commit, peers, lane->error, or_none(lane->unwritten),
        PyBytes_FromStringAndSize(lane->unnoted.size ? (char *)lane->unnoted.bytes : "", (Py_ssize_t)lane->unnoted.size));
    lane->marks = PyList_New(0), lane->unwritten = NULL, lane->unnoted.size = 0;
    lane->bytes = lane->batches = lane->syncs = lane->run.grown = lane->moved = lane->error = 0;
    return row;
}

static PyObject *rows_of(Timings *timings) {
    PyObject *rows = PyList_New(0);
    for (int i = 0; rows && timings->any && i < BUCKETS; i++)
        if (timings->count[i]) append(rows, Py_BuildValue("(dL)", timings->seconds[i] / (double)timings->count[i], (long long)timings->count[i]));
    if (timings->any) memset(timings, 0, sizeof *timings);
    return rows;
}

/* The arguments of `Lanes._note`. After an exception nobody knows what was done, and the lanes do nothing any more. */
static PyObject *report(Lanes *all) {
    PyObject *left = all->left, *moved = PyErr_Occurred() ? NULL : PyList_New(0), *heard = moved ? PyList_New(0) : NULL, *made = NULL;
    all->left = NULL;
    if (heard) {
        EACH(Lane *, each, all->moved) append(moved, row_of(*each)), free_if_unused(all, *each);
        EACH(Stream *, each, all->heard) append(heard, Py_BuildValue("(id)", (*each)->sender, (*each)->heard)), (*each)->heard = 0;
        made = Py_BuildValue("(OOONNii)", moved, left, heard, rows_of(&all->answered), rows_of(&all->synced), all->cut_at, all->failed);
    }
    all->moved.size = all->heard.size = 0;
    clear(&moved), clear(&left), clear(&heard);
    if (PyErr_Occurred()) all->failed = -1, clear(&made);
    return made;
}

/* ── what Python calls ── */

static void free_stream(Lanes *all, Stream *stream) {
    if (stream->kind == CLIENT) all->held -= stream->room;
    ((Stream **)all->streams.bytes)[stream->number] = NULL;
    clear(&stream->grants), clear(&stream->who), clear(&stream->asks);
    free(stream->buffer), free(stream->answers.bytes), free(stream->owed.bytes), free(stream->out.bytes), free(stream);
}

static void free_lanes(PyObject *capsule) {
    Lanes *all = PyCapsule_GetPointer(capsule, "lanes");
    EACH(Stream *, each, all->streams) if (*each) free_stream(all, *each);
    for (int i = 0; i < SLOTS; i++) while (all->slot[i]) free_lane(&all->slot[i]);
    Array *arrays[] = {&all->streams, &all->turn, &all->moved, &all->owing, &all->sending, &all->heard, &all->written, &all->gathered, &all->sealed};
    for (size_t i = 0; i < sizeof arrays / sizeof *arrays; i++) free(arrays[i]->bytes);
    free(all);
}

#define CALL(name) static PyObject *name(PyObject *self __attribute__((unused)), PyObject *const *args, Py_ssize_t given)

/* The lanes of a call with so many arguments, and the numbers that follow them. NULL with an exception. */
static Lanes *arguments(PyObject *const *args, Py_ssize_t given, Py_ssize_t wanted, int64_t *numbers, int count) {
    if (given != wanted) return (Lanes *)PyErr_Format(PyExc_TypeError, "%zd arguments, not %zd", wanted, given);
    for (int i = 0; i < count && !PyErr_Occurred(); i++) numbers[i] = PyLong_AsLongLong(args[1 + i]);
    return PyErr_Occurred() ? NULL : PyCapsule_GetPointer(args[0], "lanes");
}

CALL(new_lanes) {
    (void)args, (void)given;
    return PyCapsule_New(zeros(sizeof(Lanes)), "lanes", free_lanes);
}

/* lend(lanes, group, term, end, file, its size, room, newest_ms, last mark, persisted, caching, leads, round, log_start, most_bytes, oldest_ms,
   latest_ms, keyed, producers, peers). A peer is (sender, outlet, votes, match, round). `tell` has to follow. Returns whether it is lent. */
CALL(lend) {
    int64_t n[17], peer[5];
    Lanes *all = arguments(args, given, 20, n, 17);
    Py_ssize_t peers = all ? PyList_Size(args[19]) : -1;
    if (peers < 0) return NULL;
    Lane **slot = slot_of(all, n[0]), *lane = *slot;
    if (peers > MOST_PEERS || (!n[10] && peers != 1) || (lane && lane->run.term != n[1])) return PyLong_FromLongLong(0);
    if (!lane) lane = *slot = zeros(sizeof(Lane)), lane->marks = PyList_New(0);
    clear(&lane->run.producers), Py_IncRef(args[18]);
    lane->run = (Run){args[18], n[2], n[1], n[12], n[5], n[13], n[14], n[15], 0, (int)n[16]};
    lane->group = n[0], lane->end = n[2], lane->file = (int)n[3], lane->size = n[4], lane->newest = n[6], lane->marked = n[7];
    lane->persisted = n[8], lane->caching = (int)n[9], lane->leads = (int)n[10], lane->round = n[11], lane->peers = (int)peers;
    for (int i = 0; i < peers; i++) {
        PyObject *row = PyList_GetItem(args[19], i);
        for (int field = 0; field < 5; field++) {
            PyObject *number = PyErr_Occurred() ? NULL : PyTuple_GetItem(row, field);
            peer[field] = number ? PyLong_AsLongLong(number) : -1;
        }
        lane->peer[i] = (Peer){(int)peer[0], (int)peer[1], (int)peer[2], 0, 0, peer[3], peer[4]};
    }
    lane->lent = !PyErr_Occurred();
    return lane->lent ? PyLong_FromLongLong(1) : NULL;
}

/* recall(lanes, group) */
CALL(recall) {
    int64_t group;
    Lanes *all = arguments(args, given, 2, &group, 1);
    Lane *lane = all ? *slot_of(all, group) : NULL;
    if (lane) lane->lent = 0, free_if_unused(all, lane);
    return all ? or_none(NULL) : NULL;
}

/* tell(lanes, group, term, commit, wake_at): Python has committed so far, and is wanted when the commit reaches `wake_at`. */
CALL(tell) {
    int64_t n[4];
    Lanes *all = arguments(args, given, 5, n, 4);
    Lane *lane = all ? *slot_of(all, n[0]) : NULL;
    if (lane && lane->run.term == n[1] && n[2] > lane->commit) lane->commit = n[2], all->due |= lane->owed > 0;
    if (lane) lane->wake_at = n[3];
    return all ? or_none(NULL) : NULL;
}

/* watch(lanes, descriptor, kind, sender, three addresses of TLS, grants, who, the beginning of a frame) */
CALL(watch) {
    int64_t n[6];
    Lanes *all = arguments(args, given, 10, n, 6);
    char *begun; Py_ssize_t size;
    if (!all || PyBytes_AsStringAndSize(args[8], &begun, &size) || PyBytes_AsStringAndSize(args[9], &begun, &size)) return NULL;
    if (n[0] < 0 || n[0] >> 30 || stream_of(all, n[0])) return PyErr_Format(PyExc_ValueError, "watch(): a descriptor that is none, or known");
    while (COUNT(all->streams, Stream *) <= (size_t)n[0]) PUSH(all->streams, Stream *, {NULL});
    Stream *stream = ((Stream **)all->streams.bytes)[n[0]] = zeros(sizeof(Stream));
    stream->number = (int)n[0], stream->kind = (int)n[1], stream->sender = (int)n[2], stream->allowance = INT64_MAX;
    for (int i = 0; i < 3; i++) stream->tls[i] = (void *)(intptr_t)n[3 + i];
    Py_IncRef(stream->grants = args[7]), Py_IncRef(stream->who = args[8]);
    feed(all, stream, begun, (size_t)size);
    return or_none(NULL);
}

/* set_free(lanes, descriptor, free): may it be written to? */
CALL(set_free) {
    int64_t n[2];
    Lanes *all = arguments(args, given, 3, n, 2);
    Stream *stream = all ? stream_of(all, n[0]) : NULL;
    if (stream) stream->free = n[1] != 0, all->due |= stream->owed.size > 0;
    return all ? or_none(NULL) : NULL;
}

/* allow(lanes, descriptor, bytes): a client may publish no more than this before it goes back to Python. */
CALL(allow) {
    int64_t n[2];
    Lanes *all = arguments(args, given, 3, n, 2);
    Stream *stream = all ? stream_of(all, n[0]) : NULL;
    if (stream) stream->allowance = n[1];
    return all ? or_none(NULL) : NULL;
}

/* publishes(lanes, descriptor): how many were taken. */
CALL(publishes) {
    int64_t number;
    Lanes *all = arguments(args, given, 2, &number, 1);
    Stream *stream = all ? stream_of(all, number) : NULL;
    return all ? PyLong_FromLongLong(stream ? stream->taken : 0) : NULL;
}

/* release(lanes, descriptor): forget it, and return the fields of a `Released`. */
CALL(release) {
    int64_t number;
    Lanes *all = arguments(args, given, 2, &number, 1);
    Stream *stream = all ? stream_of(all, number) : NULL;
    if (!stream) return all ? PyErr_Format(PyExc_ValueError, "release(): an unknown descriptor") : NULL;
    PyObject *rows = PyList_New(0);
    const uint8_t *answer = stream->answers.bytes;
    EACH(Owed, owed, stream->owed) {
        Lane *lane = owed->lane;
        PyObject *header = joined(&(Part){owed->header, HEADER_SIZE}, 1, 0), *frame = joined(&(Part){answer, (size_t)owed->answer}, 1, 0);
        if (rows) append(rows, Py_BuildValue(
            "(LLLiNiN)", (long long)lane->group, (long long)lane->run.term, (long long)owed->end, lane->commit >= owed->end, header, owed->version, frame));
        answer += owed->answer, lane->owed--, free_if_unused(all, lane);
    }
    if (stream->owed.size) EACH(Stream *, each, all->owing) if (*each == stream) { *each = end_[-1], all->owing.size -= sizeof stream; break; }
    PyObject *rest = PyBytes_FromStringAndSize(stream->buffer ? (char *)stream->buffer + stream->at : "", (Py_ssize_t)(stream->have - stream->at));
    PyObject *made = Py_BuildValue("(NNLLN)", rest, rows, (long long)stream->taken, (long long)stream->allowance, or_none(stream->asks));
    stream->asks = NULL, free_stream(all, stream);
    if (PyErr_Occurred()) clear(&made);
    return made;
}

/* What `wait` and `play` begin with: their first numbers say what may be synced. Answers that Python has made true leave. */
static int begin_turns(Lanes *all, const Hands *hands, const int64_t *n) {
    if (all->failed) return PyErr_Format(PyExc_ValueError, "the lanes have failed"), 0;
    all->hands = hands, all->most_files = n[0] > 0 ? n[0] : 0, all->round_runs = n[0] < 0, all->most_bytes = n[1], all->quick_s = (double)n[2] / 1e6;
    if (!(all->left = PyList_New(0))) return 0;
    all->wanted = all->cut_at = 0, all->now = hands->now(all);
    answer_clients(all);
    return 1;
}

/* ── a simulator's hands: the methods of a Python object ── */

static int64_t result(PyObject *returned, int64_t failed) {
    int64_t number = returned ? PyLong_AsLongLong(returned) : failed;
    clear(&returned);
    return number;
}

static int played_write(Lanes *all, int file, const Part *parts, size_t count, int64_t at) {
    return (int)result(PyObject_CallMethod(all->simulator, "write", "iNL", file, joined(parts, count, 0), (long long)at), -1);
}

static void played_hurry(int file) { (void)file; }

static int played_sync(Lanes *all, int file) { return (int)result(PyObject_CallMethod(all->simulator, "sync", "i", file), -1); }

static size_t played_send(Lanes *all, Stream *stream, const Part *parts, size_t count) {
    return (size_t)result(PyObject_CallMethod(all->simulator, "send", "iN", stream->number, joined(parts, count, 0)), 0);
}

static double played_now(Lanes *all) { return (double)result(PyObject_CallMethod(all->simulator, "microseconds", NULL), 0) / 1e6; }

/* play(lanes, three numbers of `GroupCommit.in_place`, hands, turns): see `Lanes.play`. */
CALL(play) {
    static const Hands played = {played_write, played_hurry, played_sync, played_send, played_now};
    int64_t n[3];
    Lanes *all = arguments(args, given, 6, n, 3);
    if (!all) return NULL;
    all->simulator = args[4];
    if (!begin_turns(all, &played, n)) return NULL;
    while (!all->wanted && !is_stopped(all)) {
        PyObject *turn = PyIter_Next(args[5]), *number, *data;
        if (!turn) break;
        all->now = played_now(all);
        for (Py_ssize_t at = 0; !is_stopped(all) && PyDict_Next(turn, &at, &number, &data);) {
            Stream *stream = stream_of(all, PyLong_AsLongLong(number));
            char *bytes; Py_ssize_t size;
            if (!stream || stream->kind == OUTLET) PyErr_Format(PyExc_ValueError, "play(): a descriptor that is not read here");
            else if (!PyBytes_AsStringAndSize(data, &bytes, &size)) feed(all, stream, bytes, (size_t)size), take_frames(all, stream);
        }
        end_turn(all);
        Py_DecRef(turn);
    }
    return report(all);
}
