/* Encodes the records of a batch. `encode_records_in_python` in nebula/records/record.py is the reference. */
#pragma once
#include "python_api.h"

PYTHON_FUNCTION(encode_records);
