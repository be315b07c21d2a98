#include "murmur2.h"

static const uint32_t MULTIPLIER = 0x5bd1e995;

/* Up to four bytes as a little-endian number. */
static uint32_t little_endian(const uint8_t *data, size_t size) {
    uint32_t value = 0;
    for (size_t i = 0; i < size; i++) {
        value |= (uint32_t)data[i] << (8 * i);
    }
    return value;
}

static uint32_t murmur2(const uint8_t *data, size_t size, uint32_t seed) {
    uint32_t state = seed ^ (uint32_t)size;
    for (; size >= 4; data += 4, size -= 4) {
        uint32_t mixed = little_endian(data, 4) * MULTIPLIER;
        state = (state * MULTIPLIER) ^ ((mixed ^ (mixed >> 24)) * MULTIPLIER);
    }
    if (size > 0) {
        state = (state ^ little_endian(data, size)) * MULTIPLIER;
    }
    state = (state ^ (state >> 13)) * MULTIPLIER;
    return state ^ (state >> 15);
}

PYTHON_FUNCTION(murmur2) {
    struct iovec data;
    int64_t seed;
    if (!check_argument_count("murmur2", nargs, 2) || !as_bytes(args[0], &data) || !as_integer(args[1], &seed)) {
        return NULL;
    }
    return PyLong_FromLongLong(murmur2(data.iov_base, data.iov_len, (uint32_t)seed));
}
