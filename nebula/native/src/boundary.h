/* The named tuples that cross between Python and the fast path. `nebula/native/boundary.py` has the same types and says
   what their fields mean; the fast path does not start if a name or the order differs. */
#pragma once
#include "python_api.h"

#define PeerState_FIELDS(X) \
    X(int64_t, sender)      \
    X(int64_t, outbound)    \
    X(int64_t, is_voter)    \
    X(int64_t, match)       \
    X(int64_t, round)

#define ActiveSegment_FIELDS(X) \
    X(int64_t, group)           \
    X(int64_t, term)            \
    X(int64_t, fd)              \
    X(int64_t, generation)      \
    X(int64_t, base_term)       \
    X(int64_t, base_offset)     \
    X(int64_t, end_offset)      \
    X(int64_t, size)            \
    X(int64_t, log_start)

#define BatchLimits_FIELDS(X)   \
    X(int64_t, max_batch_bytes) \
    X(int64_t, max_age_ms)      \
    X(int64_t, max_ahead_ms)    \
    X(int64_t, requires_keys)   \
    X(int64_t, sets_append_time)

#define Attachment_FIELDS(X)  \
    X(PyObject *, segment)    \
    X(PyObject *, admission)  \
    X(int64_t, capacity)      \
    X(int64_t, newest_ms)     \
    X(int64_t, last_mark)     \
    X(int64_t, persisted)     \
    X(int64_t, write_caching) \
    X(int64_t, round)         \
    X(PyObject *, producers)  \
    X(PyObject *, peers)      \
    X(PyObject *, last_ends)

#define Submission_FIELDS(X) \
    X(int64_t, group)        \
    X(PyObject *, batches)   \
    X(int64_t, capacity)

#define ReadableLog_FIELDS(X) \
    X(PyObject *, segment)    \
    X(int64_t, commit)        \
    X(PyObject *, unstable)   \
    X(int64_t, aborted_until) \
    X(PyObject *, previous)

#define PartitionRequest_FIELDS(X) \
    X(int64_t, group)              \
    X(int64_t, size)

#define PartitionProgress_FIELDS(X)   \
    X(int64_t, end_offset)            \
    X(int64_t, nbytes)                \
    X(int64_t, newest_ms)             \
    X(int64_t, last_position)         \
    X(int64_t, last_crc)              \
    X(int64_t, journaled_size)        \
    X(PyObject *, marks)              \
    X(int64_t, producers_grown)       \
    X(PyObject *, transaction_events) \
    X(PyObject *, awaited_markers)    \
    X(int64_t, persisted)             \
    X(int64_t, is_deferred)           \
    X(int64_t, commit)                \
    X(PyObject *, replies)            \
    X(int64_t, write_errno)           \
    X(PyObject *, unwritten)          \
    X(int64_t, produced_batches)      \
    X(int64_t, produced_records)      \
    X(int64_t, produced_bytes)        \
    X(int64_t, fetches)               \
    X(int64_t, fetched_records)       \
    X(int64_t, fetched_bytes)

#define PartitionCounters_FIELDS(X) \
    X(int64_t, end_offset)          \
    X(int64_t, commit)              \
    X(int64_t, nbytes)              \
    X(int64_t, newest_ms)           \
    X(PyObject *, replies)          \
    X(PyObject *, produced)         \
    X(PyObject *, fetched)

#define TransactionPermit_FIELDS(X) \
    X(PyObject *, name)             \
    X(int64_t, epoch)               \
    X(PyObject *, groups)

#define PermitRequest_FIELDS(X) \
    X(PyObject *, name)         \
    X(int64_t, producer_id)     \
    X(int64_t, epoch)           \
    X(int64_t, group)           \
    X(int64_t, version)

#define UnstableTransaction_FIELDS(X) \
    X(int64_t, producer_id)           \
    X(int64_t, first_offset)          \
    X(int64_t, marker_offset)

#define MarkerRequest_FIELDS(X) \
    X(int64_t, number)          \
    X(int64_t, group)           \
    X(PyObject *, batch)

#define AwaitedMarker_FIELDS(X) \
    X(int64_t, number)          \
    X(int64_t, end_offset)

#define MarkerResult_FIELDS(X) \
    X(int64_t, number)         \
    X(int64_t, is_committed)

#define Endpoint_FIELDS(X)   \
    X(int64_t, fd)           \
    X(PyObject *, tls_owner) \
    X(int64_t, ssl)          \
    X(int64_t, bio_in)       \
    X(int64_t, bio_out)

#define ConnectionSetup_FIELDS(X) \
    X(PyObject *, endpoint)       \
    X(int64_t, kind)              \
    X(int64_t, sender)            \
    X(PyObject *, received)       \
    X(PyObject *, grants)         \
    X(PyObject *, identity)       \
    X(int64_t, allowance)         \
    X(PyObject *, fetcher)

#define TopicGrant_FIELDS(X) \
    X(PyObject *, name)      \
    X(PyObject *, groups)

#define FetchPosition_FIELDS(X)     \
    X(PyObject *, topic)            \
    X(int64_t, partition)           \
    X(int64_t, leader_epoch)        \
    X(int64_t, last_fetched_epoch)  \
    X(int64_t, offset)              \
    X(int64_t, max_bytes)           \
    X(int64_t, sent_high_watermark) \
    X(int64_t, sent_log_start)      \
    X(int64_t, hint_offset)         \
    X(int64_t, hint_term)           \
    X(int64_t, hint_position)

#define FetcherSetup_FIELDS(X) \
    X(PyObject *, client_id)   \
    X(PyObject *, rack)        \
    X(PyObject *, grants)      \
    X(int64_t, session_id)     \
    X(int64_t, session_epoch)  \
    X(int64_t, by_id)          \
    X(int64_t, response_limit) \
    X(PyObject *, positions)

#define PendingAck_FIELDS(X) \
    X(int64_t, group)        \
    X(int64_t, term)         \
    X(int64_t, end_offset)   \
    X(int64_t, is_committed) \
    X(PyObject *, header)    \
    X(int64_t, version)      \
    X(PyObject *, response)  \
    X(int64_t, has_response)

#define Released_FIELDS(X)            \
    X(PyObject *, received)           \
    X(PyObject *, pending_acks)       \
    X(int64_t, produces)              \
    X(int64_t, fetches)               \
    X(int64_t, allowance)             \
    X(PyObject *, ungranted_identity) \
    X(int64_t, session_epoch)         \
    X(PyObject *, positions)          \
    X(int64_t, uncommitted)           \
    X(int64_t, credit)                \
    X(int64_t, was_refused)           \
    X(int64_t, taken_batches)

#define CommitSample_FIELDS(X) \
    X(int64_t, group)          \
    X(int64_t, term)           \
    X(int64_t, end_offset)

#define JournalLease_FIELDS(X) \
    X(int64_t, fd)             \
    X(int64_t, position)       \
    X(int64_t, room)           \
    X(int64_t, number)         \
    X(int64_t, salt)           \
    X(PyObject *, repeated)    \
    X(int64_t, bypass_bytes)   \
    X(int64_t, bypass_bytes_per_log)

#define DeferredEntries_FIELDS(X) \
    X(PyObject *, table)          \
    X(PyObject *, data)

#define WaitLimits_FIELDS(X)         \
    X(int64_t, wall_ms)              \
    X(int64_t, max_sync_files)       \
    X(int64_t, max_sync_bytes)       \
    X(int64_t, max_sync_us)          \
    X(int64_t, overlaps_syncs)       \
    X(int64_t, max_deferred_bytes)   \
    X(PyObject *, journal)           \
    X(PyObject *, submissions)       \
    X(PyObject *, markers)           \
    X(PyObject *, permits)           \
    X(PyObject *, decompress)        \
    X(int64_t, max_uncommitted)      \
    X(int64_t, wake_after_committed) \
    X(int64_t, light_bytes)          \
    X(int64_t, max_request_bytes)    \
    X(int64_t, piece_bytes)          \
    X(int64_t, max_receive_memory)   \
    X(int64_t, response_memory)

#define WaitReport_FIELDS(X)     \
    X(PyObject *, changed)       \
    X(PyObject *, appended)      \
    X(PyObject *, urgent)        \
    X(PyObject *, committed)     \
    X(PyObject *, leftovers)     \
    X(PyObject *, markers)       \
    X(PyObject *, heard)         \
    X(PyObject *, produce_times) \
    X(PyObject *, fetch_times)   \
    X(PyObject *, sync_times)    \
    X(int64_t, synced_bytes)     \
    X(int64_t, deferred_bytes)   \
    X(int64_t, keeps_deferred)   \
    X(int64_t, has_resumed)      \
    X(int64_t, journal_bytes)    \
    X(int64_t, journal_frames)   \
    X(PyObject *, journal_table) \
    X(int64_t, fatal_errno)      \
    X(double, next_deadline)     \
    X(int64_t, uncommitted)      \
    X(int64_t, committed_bytes)

#define TlsFunctions_FIELDS(X)  \
    X(int64_t, SSL_read)        \
    X(int64_t, SSL_write)       \
    X(int64_t, SSL_get_error)   \
    X(int64_t, BIO_read)        \
    X(int64_t, BIO_write)       \
    X(int64_t, ERR_clear_error) \
    X(int64_t, ERR_get_error)

#define BOUNDARY_TYPES(X)  \
    X(PeerState)           \
    X(ActiveSegment)       \
    X(BatchLimits)         \
    X(Attachment)          \
    X(Submission)          \
    X(ReadableLog)         \
    X(PartitionRequest)    \
    X(PartitionProgress)   \
    X(PartitionCounters)   \
    X(TransactionPermit)   \
    X(PermitRequest)       \
    X(UnstableTransaction) \
    X(MarkerRequest)       \
    X(AwaitedMarker)       \
    X(MarkerResult)        \
    X(Endpoint)            \
    X(ConnectionSetup)     \
    X(TopicGrant)          \
    X(FetchPosition)       \
    X(FetcherSetup)        \
    X(PendingAck)          \
    X(Released)            \
    X(CommitSample)        \
    X(JournalLease)        \
    X(DeferredEntries)     \
    X(WaitLimits)          \
    X(WaitReport)          \
    X(TlsFunctions)

/* Declares the struct and two functions for each type.

   unpack_Type fills the struct from a tuple and borrows its objects. It returns false with an exception.
   pack_Type returns a tuple and takes over the struct's objects. It returns NULL if an exception is set. */
#define DECLARE_MEMBER(type, name) type name;
#define DECLARE_TYPE(Type)                          \
    typedef struct {                                \
        Type##_FIELDS(DECLARE_MEMBER)               \
    } Type;                                         \
    bool unpack_##Type(PyObject *tuple, Type *out); \
    PyObject *pack_##Type(Type value);

BOUNDARY_TYPES(DECLARE_TYPE)

PYTHON_FUNCTION(boundary_fields);
