/* MurmurHash2 with 32 bits, with which Kafka's default partitioner hashes keys. */
#pragma once
#include "python_api.h"

/* murmur2(data: bytes, seed: int) -> int */
PYTHON_FUNCTION(murmur2);
