/* The state of idempotent producers. It is Python's own dictionary from producer id to a packed row, so C and Python
   always agree on it. `reference.py` describes the rows. After an exception the results are meaningless. */
#pragma once
#include "bytes.h"

/* Records a whole batch that has its offset. Returns by how many bytes the state has grown. A batch that begins or ends
   a transaction adds a TRANSACTION_EVENT of reference.py to `events`. */
int64_t producers_record(PyObject *producers, const uint8_t *batch, Buffer *events);

/* Finds the coordinator epoch of a producer's last marker. Returns false if the events have none. */
bool events_find_coordinator_epoch(const Buffer *events, int64_t producer_id, int64_t *epoch);

/* Whether the batch's producer is invalid, or has a later epoch. */
bool producers_is_fenced(PyObject *producers, const uint8_t *batch);

/* Whether the batch's producer has an open transaction in any epoch. */
bool producers_has_open_transaction(PyObject *producers, const uint8_t *batch);

/* Whether the batch's producer has an open transaction in the batch's epoch. */
bool producers_in_transaction(PyObject *producers, const uint8_t *batch);

/* Whether the batch has its producer's next sequence number. That of an unknown producer is 0. */
bool producers_is_next(PyObject *producers, const uint8_t *batch);

PYTHON_FUNCTION(remember);
