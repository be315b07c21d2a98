/* Reads a partition's last two segments for a fetch. A consumer that keeps up costs one pread, because its row
   remembers where the last read ended. The page cache is the only cache. */
#include "fetch.h"

enum {
    SEEK_CHUNK_SIZE = 32 << 10,
    MAX_SEEK_READS = 64, /* Python has the index for anything further */
};

static Cursor nearer_cursor(const FetchRow *row, Cursor best, Cursor candidate) {
    bool is_usable = candidate.segment == best.segment && candidate.offset <= row->offset;
    return is_usable && candidate.position > best.position ? candidate : best;
}

/* The last known boundary that is not after the row's offset. */
static Cursor nearest_cursor(const FetchRow *row) {
    const Partition *partition = row->partition;
    const ActiveSegment *segment = segment_of(row);
    Cursor cursor = {segment->base_offset, segment->base_term, 0, segment_id(segment)};
    cursor = nearer_cursor(row, cursor, row->read_start);
    cursor = nearer_cursor(row, cursor, row->read_end);
    return nearer_cursor(row, cursor, partition->latest_read);
}

int64_t fetch_bytes_available(const FetchRow *row) {
    return MAX_OF(segment_of(row)->size - nearest_cursor(row).position, 1);
}

/* Whether a header fits the place where it was read. Anything else is corruption, which Python reports. */
static bool is_header_at(const ActiveSegment *segment, Cursor cursor, const uint8_t *batch) {
    return batch_base_offset(batch) == cursor.offset && batch[BATCH_MAGIC] == CURRENT_MAGIC
           && batch_size(batch) >= BATCH_HEADER_SIZE && batch_size(batch) <= segment->size - cursor.position
           && batch_continues_term(batch, cursor.term) && batch_leader_epoch(batch) <= segment->term;
}

static void pass_batch(Cursor *cursor, const uint8_t *batch) {
    cursor->offset = batch_end_offset(batch);
    cursor->term = batch_leader_epoch(batch);
    cursor->position += batch_size(batch);
}

/* Replaces what follows `start` in the buffer by up to `size` bytes of the segment. Returns NULL without a header. */
static const uint8_t *read_at(FastPath *fp, Buffer *out, size_t start, const ActiveSegment *segment, int64_t position,
                              int64_t size) {
    size = MIN_OF(size, segment->size - position);
    out->size = start;
    if (size < BATCH_HEADER_SIZE || position < 0) {
        return NULL;
    }
    uint8_t *data = buffer_extend(out, (size_t)size);
    return fp->io->read(fp, (int)segment->fd, data, (size_t)size, position) ? NULL : data;
}

/* Moves the cursor to the batch that has `offset`. It passes term markers, which cover no offset. */
static bool seek(FastPath *fp, Buffer *out, const ActiveSegment *segment, Cursor *cursor, int64_t offset) {
    size_t start = out->size;
    for (int reads = 0; reads < MAX_SEEK_READS; reads++) {
        int64_t chunk_position = cursor->position;
        const uint8_t *chunk = read_at(fp, out, start, segment, chunk_position, SEEK_CHUNK_SIZE);
        int64_t chunk_size = (int64_t)(out->size - start);
        out->size = start;
        if (!chunk) {
            return false;
        }
        while (cursor->position - chunk_position + BATCH_HEADER_SIZE <= chunk_size) {
            const uint8_t *batch = chunk + (cursor->position - chunk_position);
            if (!is_header_at(segment, *cursor, batch)) {
                return false;
            }
            if (batch_end_offset(batch) > offset) {
                return true;
            }
            pass_batch(cursor, batch);
        }
    }
    return false;
}

/* Reads up to `size` bytes from the batch that has the row's offset on, and sets `read_start`. */
static const uint8_t *read_from_offset(FastPath *fp, Buffer *out, size_t start, FetchRow *row, int64_t size) {
    const ActiveSegment *segment = segment_of(row);
    row->read_start = nearest_cursor(row);
    if (row->read_start.offset == row->offset) {
        const uint8_t *batch = read_at(fp, out, start, segment, row->read_start.position, size);
        if (!batch || batch_offset_count(batch) != 0) {
            return batch;
        }
    }
    out->size = start;
    if (!seek(fp, out, segment, &row->read_start, row->offset)) {
        return NULL;
    }
    return read_at(fp, out, start, segment, row->read_start.position, size);
}

/* Returns the boundary after the whole, intact batches in `data` that a client may have (durability rule 11). The
   next fetch begins with a corrupt one, and goes to Python, which reports it. */
static Cursor take_whole_batches(const FetchRow *row, const uint8_t *data, int64_t size, int64_t end_offset) {
    Cursor cursor = row->read_start;
    for (int64_t at = 0; size - at >= BATCH_HEADER_SIZE; at = cursor.position - row->read_start.position) {
        const uint8_t *batch = data + at;
        if (!is_header_at(segment_of(row), cursor, batch) || batch_size(batch) > size - at
            || batch_end_offset(batch) > end_offset || !batch_offset_count(batch)
            || (batch_is_control(batch) && !batch_is_transaction_marker(batch)) || !batch_has_valid_crc(batch)) {
            break;
        }
        pass_batch(&cursor, batch);
    }
    return cursor;
}

bool fetch_write_records(FastPath *fp, Buffer *out, FetchRow *row, int64_t end_offset, int64_t limit, bool is_first) {
    Partition *partition = row->partition;
    assert(partition->is_readable && end_offset <= partition->commit); /* invariant 7 */
    bool flexible = row->connection->fetcher->request.flexible;
    int64_t wanted = MAX_OF(MIN_OF(limit, fetch_bytes_available(row)), BATCH_HEADER_SIZE);
    /* The batches are read to where they belong if their length is encoded as long as `wanted` would be. */
    size_t length_at = out->size;
    buffer_extend(out, encoded_length_size(wanted, flexible));
    size_t start = out->size;
    const uint8_t *data = read_from_offset(fp, out, start, row, wanted);
    if (!data || !is_header_at(segment_of(row), row->read_start, data)) {
        return false;
    }
    int64_t first_size = batch_size(data);
    if (first_size > wanted && !is_first) {
        out->size = length_at;
        write_length(out, 0, flexible);
        return true;
    }
    if (first_size > wanted) {
        bool is_too_large = first_size > MAX_PEER_FRAME;
        data = is_too_large ? NULL : read_at(fp, out, start, segment_of(row), row->read_start.position, first_size);
        if (!data) {
            return false;
        }
    }
    Cursor end = take_whole_batches(row, data, (int64_t)(out->size - start), end_offset);
    size_t size = (size_t)(end.position - row->read_start.position);
    if (!size) {
        return false;
    }
    size_t records_at = length_at + encoded_length_size((int64_t)size, flexible);
    if (records_at != start) {
        buffer_extend(out, sizeof(int64_t)); /* the length may have become longer */
        memmove(out->data + records_at, out->data + start, size);
    }
    store_length(out->data + length_at, (int64_t)size, flexible);
    out->size = records_at + size;
    row->read_size = size;
    row->read_end = end;
    partition->latest_read = end;
    return true;
}
