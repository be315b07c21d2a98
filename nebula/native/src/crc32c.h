/* CRC-32C (Castagnoli), with the processor's instruction where there is one. */
#pragma once
#include "python_api.h"

/* Builds the tables. Must be called before `crc32c`. */
void crc32c_initialize(void);

/* Continues the checksum `previous`, which is 0 at the beginning, over more bytes. */
uint32_t crc32c(uint32_t previous, const uint8_t *data, size_t size);

PYTHON_FUNCTION(crc32c);
