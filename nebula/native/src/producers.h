/* The state of idempotent producers. It is Python's own dictionary from producer id to a packed row, so C and Python
   always agree on it. `reference.py` describes the rows. After an exception the results are meaningless. */
#pragma once
#include "python_api.h"

/* Records a batch that has its offset. Returns by how many bytes the state has grown. */
int64_t producers_record(PyObject *producers, const uint8_t *batch, bool in_transaction);

/* Whether the batch's producer has an open transaction in the batch's epoch. */
bool producers_in_transaction(PyObject *producers, const uint8_t *batch);

/* Whether the batch has its producer's next sequence number. That of an unknown producer is 0. */
bool producers_is_next(PyObject *producers, const uint8_t *batch);

PYTHON_FUNCTION(remember);
