#include "crc32c.h"

#include "bytes.h"

#define POLYNOMIAL 0x82f63b78u

/* table[n][byte] is the checksum of `byte` followed by n zero bytes ("slicing by 8"). */
static uint32_t table[8][256];

static inline uint64_t load_little_endian(const uint8_t *from) {
    uint64_t value;
    memcpy(&value, from, sizeof value);
    return SWAP_LITTLE_ENDIAN(64, value);
}

static void build_table(void) {
    for (uint32_t byte = 0; byte < 256; byte++) {
        uint32_t crc = byte;
        for (int bit = 0; bit < 8; bit++) {
            crc = crc & 1 ? (crc >> 1) ^ POLYNOMIAL : crc >> 1;
        }
        table[0][byte] = crc;
    }
    for (int zeros = 1; zeros < 8; zeros++) {
        for (int byte = 0; byte < 256; byte++) {
            uint32_t shorter = table[zeros - 1][byte];
            table[zeros][byte] = (shorter >> 8) ^ table[0][shorter & 255];
        }
    }
}

static uint32_t update_by_table(uint32_t crc, const uint8_t *data, size_t size) {
    size_t at = 0;
    for (; size - at >= 8; at += 8) {
        uint64_t word = load_little_endian(data + at) ^ crc;
        crc = table[7][word & 255] ^ table[6][(word >> 8) & 255] ^ table[5][(word >> 16) & 255]
              ^ table[4][(word >> 24) & 255] ^ table[3][(word >> 32) & 255] ^ table[2][(word >> 40) & 255]
              ^ table[1][(word >> 48) & 255] ^ table[0][word >> 56];
    }
    for (; at < size; at++) {
        crc = (crc >> 8) ^ table[0][(crc ^ data[at]) & 255];
    }
    return crc;
}

static uint32_t (*update)(uint32_t, const uint8_t *, size_t) = update_by_table;

#if defined(__x86_64__)
#include <cpuid.h>

#if defined(__clang__) && __clang_major__ >= 14
#define USES_INSTRUCTION __attribute__((target("sse4.2,crc32")))
#else
#define USES_INSTRUCTION __attribute__((target("sse4.2")))
#endif

USES_INSTRUCTION static inline uint32_t update_word(uint32_t crc, uint64_t word) {
    return (uint32_t)__builtin_ia32_crc32di(crc, word);
}

USES_INSTRUCTION static inline uint32_t update_byte(uint32_t crc, uint8_t byte) {
    return __builtin_ia32_crc32qi(crc, byte);
}

static bool has_instruction(void) {
    unsigned eax, ebx, ecx, edx;
    return __get_cpuid(1, &eax, &ebx, &ecx, &edx) && (ecx & bit_SSE4_2);
}

#elif defined(__aarch64__)
#ifdef __linux__
#include <sys/auxv.h>
#endif

#define USES_INSTRUCTION

static inline uint32_t update_word(uint32_t crc, uint64_t word) {
    __asm__(".arch_extension crc\n\tcrc32cx %w0, %w0, %x1" : "+r"(crc) : "r"(word));
    return crc;
}

static inline uint32_t update_byte(uint32_t crc, uint8_t byte) {
    __asm__(".arch_extension crc\n\tcrc32cb %w0, %w0, %w1" : "+r"(crc) : "r"(byte));
    return crc;
}

static bool has_instruction(void) {
#ifdef __linux__
    return getauxval(AT_HWCAP) & HWCAP_CRC32;
#else
    return true;
#endif
}
#endif

#ifdef USES_INSTRUCTION
/* The instruction has a latency of three cycles, so three blocks are summed side by side. The checksum of one block is
   then shifted over the next block as if that were zeros. shift_table[n][byte] is that shift of the n-th byte. */
enum {
    BLOCK_SIZE = 1024
};
static uint32_t shift_table[4][256];

static void build_shift_table(void) {
    static const uint8_t zeros[BLOCK_SIZE];
    for (int n = 0; n < 4; n++) {
        for (uint32_t byte = 1; byte < 256; byte++) {
            uint32_t lowest_bit = byte & -byte;
            if (byte == lowest_bit) {
                shift_table[n][byte] = update_by_table(byte << (8 * n), zeros, BLOCK_SIZE);
            } else {
                shift_table[n][byte] = shift_table[n][byte ^ lowest_bit] ^ shift_table[n][lowest_bit];
            }
        }
    }
}

static inline uint32_t shift_over_block(uint32_t crc) {
    return shift_table[0][crc & 255] ^ shift_table[1][(crc >> 8) & 255] ^ shift_table[2][(crc >> 16) & 255]
           ^ shift_table[3][crc >> 24];
}

USES_INSTRUCTION static uint32_t update_by_instruction(uint32_t crc, const uint8_t *data, size_t size) {
    size_t at = 0;
    for (; size - at >= 3 * BLOCK_SIZE; at += 3 * BLOCK_SIZE) {
        uint32_t second = 0;
        uint32_t third = 0;
        for (const uint8_t *word = data + at; word < data + at + BLOCK_SIZE; word += 8) {
            crc = update_word(crc, load_little_endian(word));
            second = update_word(second, load_little_endian(word + BLOCK_SIZE));
            third = update_word(third, load_little_endian(word + 2 * BLOCK_SIZE));
        }
        crc = shift_over_block(shift_over_block(crc) ^ second) ^ third;
    }
    for (; size - at >= 8; at += 8) {
        crc = update_word(crc, load_little_endian(data + at));
    }
    for (; at < size; at++) {
        crc = update_byte(crc, data[at]);
    }
    return crc;
}
#endif

void crc32c_initialize(void) {
    build_table();
#ifdef USES_INSTRUCTION
    if (has_instruction()) {
        build_shift_table();
        update = update_by_instruction;
    }
#endif
}

uint32_t crc32c(uint32_t previous, const uint8_t *data, size_t size) {
    return ~update(~previous, data, size);
}

/* From this size on, other threads run meanwhile. The package crc32c has the same threshold. */
enum {
    RELEASE_GIL_FROM = 32 << 10
};

PYTHON_FUNCTION(crc32c) {
    Py_buffer data;
    if (!check_argument_count("crc32c", nargs, 1) || PyObject_GetBuffer(args[0], &data, PyBUF_SIMPLE)) {
        return NULL;
    }
    PyThreadState *thread = data.len >= RELEASE_GIL_FROM ? PyEval_SaveThread() : NULL;
    uint32_t checksum = crc32c(0, data.buf, (size_t)data.len);
    if (thread) {
        PyEval_RestoreThread(thread);
    }
    PyBuffer_Release(&data);
    return PyLong_FromLongLong(checksum);
}
