"""Metrics: their names, meanings and labels.

`METRICS` is the one table. The docs, the dashboard's test and the renderer go by it,
and a sample that is not in it is an error. The renderer adds `_total` to the names of counters.
"""

from typing import NamedTuple


class MetricInfo(NamedTuple):
    kind: str
    """counter, gauge or histogram."""
    labels: tuple[str, ...]
    help: str


METRICS: dict[str, MetricInfo] = {
    "nebula_produce_requests": MetricInfo(
        "counter",
        ("topic",),
        "Record batches appended to partitions led by this node. Despite its name, it counts batches, not requests.",
    ),
    "nebula_produce_records": MetricInfo("counter", ("topic",), "Records appended to partitions led by this node."),
    "nebula_produce_bytes": MetricInfo(
        "counter", ("topic",), "Bytes appended to partitions led by this node, as stored."
    ),
    "nebula_fetch_requests": MetricInfo("counter", ("topic",), "Partition reads by fetch requests that returned data."),
    "nebula_fetch_records": MetricInfo(
        "counter", ("topic",), "Records returned by fetch requests, counted by offset range."
    ),
    "nebula_fetch_bytes": MetricInfo("counter", ("topic",), "Bytes returned by fetch requests."),
    "nebula_request_seconds": MetricInfo(
        "histogram", ("api",), "Time from a request to its response, including the wait of long polls."
    ),
    "nebula_fsync_seconds": MetricInfo("histogram", ("what",), "Duration of fsyncs, for logs and for Raft votes."),
    "nebula_raft_term": MetricInfo("gauge", ("group",), "The replica's current Raft term."),
    "nebula_raft_role": MetricInfo(
        "gauge", ("group",), "The replica's Raft role: 0 follower, 1 learner, 2 precandidate, 3 candidate, 4 leader."
    ),
    "nebula_partitions_without_leader": MetricInfo(
        "gauge", ("topic",), "Partitions with a replica on this node and no leader that this node can reach."
    ),
    "nebula_raft_commit_offset": MetricInfo("gauge", ("group",), "The high watermark, as known to this replica."),
    "nebula_raft_elections": MetricInfo("counter", ("group",), "Leader changes observed since this process started."),
    "nebula_raft_match_lag": MetricInfo(
        "gauge", ("group", "peer"), "Number of offsets by which a follower lags behind this leader's log end."
    ),
    "nebula_log_bytes": MetricInfo("gauge", ("group",), "Total size of the replica's segments, in bytes."),
    "nebula_log_damaged": MetricInfo(
        "gauge", (), "Replicas that are corrupt and waiting for repair, or that could not be opened."
    ),
    "nebula_backlog": MetricInfo(
        "gauge",
        ("work",),
        "Background work that waits or is in progress: logs for `compaction`, segments for `retention` and "
        "`segment_removal`, replicas for `replica_removal`, and writes for `small_files`.",
    ),
    "nebula_compaction_delay_seconds": MetricInfo(
        "gauge", (), "The longest time for which a log that is due has waited for its compaction."
    ),
    "nebula_scrubbed_bytes": MetricInfo(
        "counter", (), "Bytes of segments that background scrubbing has read and found intact."
    ),
    "nebula_fsync_age_seconds": MetricInfo("gauge", (), "The age of the oldest unfinished fsync; 0 if there is none."),
    "nebula_unfit": MetricInfo(
        "gauge", ("check",), "1 while the node fails this fitness check, and hands its leaderships to fitter nodes."
    ),
    "nebula_disk_full": MetricInfo("gauge", (), "1 while produce requests are rejected because the disk is full."),
    "nebula_disk_free_bytes": MetricInfo(
        "gauge", (), "Free bytes on the data directory's file system. A disk quota may leave the node less."
    ),
    "nebula_disk_size_bytes": MetricInfo("gauge", (), "Total size of the data directory's file system, in bytes."),
    "nebula_insecure": MetricInfo(
        "gauge", (), "1 if the node is reachable from other machines and is not secured (--insecure)."
    ),
    "nebula_log_files_open": MetricInfo("gauge", (), "Open log files."),
    "nebula_log_files_reopened": MetricInfo(
        "counter", (), "Number of times that a log file had to be reopened. If this grows quickly, raise open_files."
    ),
    "nebula_tier_pending_bytes": MetricInfo(
        "gauge",
        ("topic",),
        "Estimated committed bytes that are not uploaded yet, in the partitions that this node leads.",
    ),
    "nebula_tier_pending_seconds": MetricInfo("gauge", ("topic",), "Time since the oldest pending upload became due."),
    "nebula_tier_stored_bytes": MetricInfo(
        "gauge", ("topic",), "Bytes in the bucket, of the partitions that this node leads."
    ),
    "nebula_tier_requests": MetricInfo("counter", ("operation", "outcome"), "Requests to the object store."),
    "nebula_tier_cache_bytes": MetricInfo("gauge", (), "Memory used by downloaded objects and downloads in progress."),
    "nebula_tier_waiting_reads": MetricInfo(
        "gauge", (), "Objects that are being downloaded, or wait for space in the cache."
    ),
    "nebula_tier_disk_full_seconds": MetricInfo(
        "gauge", (), "While the object store fails and the disk fills up: the time until the disk is full at this pace."
    ),
    "nebula_backup_age_seconds": MetricInfo(
        "gauge", (), "Time since the last complete backup of all topics ended. It is absent until the first one."
    ),
    "nebula_journal_size_bytes": MetricInfo(
        "gauge", (), "Size of the journal's ring; 0 while the journal is not in use."
    ),
    "nebula_journal_used_bytes": MetricInfo(
        "gauge", (), "Bytes of the journal that a restart after a crash would replay."
    ),
    "nebula_journal_frames": MetricInfo("counter", (), "Frames written to the journal, one for each sync."),
    "nebula_journal_written_bytes": MetricInfo("counter", (), "Bytes written to the journal, padding included."),
    "nebula_journal_bypasses": MetricInfo(
        "counter", (), "Sync rounds that bypassed the journal because the writes were large or the ring was full."
    ),
    "nebula_journal_checkpoints": MetricInfo(
        "counter", (), "Checkpoints that synced the segments and freed the journal."
    ),
    "nebula_gossip_members": MetricInfo("gauge", ("state",), "Nodes by gossip state: alive, suspect, dead or left."),
    "nebula_client_connections": MetricInfo("gauge", (), "Open client connections."),
    "nebula_lane_publishes": MetricInfo("counter", (), "Produce requests that the fast path has handled."),
    "nebula_fast_path_fetches": MetricInfo("counter", (), "Fetch requests that the fast path has handled."),
    "nebula_fast_path_replicas": MetricInfo("gauge", (), "Replicas that are attached to the fast path."),
    "nebula_fast_path_submissions": MetricInfo(
        "counter", (), "Writes that Python accepted and the fast path carried out, such as markers and offset commits."
    ),
    "nebula_fast_path_attachments": MetricInfo(
        "counter",
        (),
        "Number of times that a replica was attached to the fast path. "
        "It grows whenever Python has to change a replica.",
    ),
    "nebula_publishes_waiting": MetricInfo(
        "gauge",
        (),
        "Produce requests that wait for the commit budget. If this stays above 0, the node is saturated.",
    ),
    "nebula_saturated": MetricInfo(
        "gauge",
        ("bottleneck",),
        "1 while producers send more than the node can commit, by network, disk, cpu or followers.",
    ),
    "nebula_uncommitted_bytes": MetricInfo("gauge", (), "Bytes of producers that count against the commit budget."),
    "nebula_commit_budget_bytes": MetricInfo(
        "gauge", (), "Uncommitted bytes above which heavy producers wait. It follows the commit rate."
    ),
    "nebula_max_memory_bytes": MetricInfo("gauge", (), "The setting `max_memory`, or its default on this machine."),
    "nebula_buffer_bytes": MetricInfo(
        "gauge", ("use",), "Memory of large requests and of responses. Each may take an eighth of `max_memory`."
    ),
    "nebula_group_members": MetricInfo("gauge", ("group",), "Members of a consumer group that this node coordinates."),
    "nebula_group_lag_records": MetricInfo(
        "gauge",
        ("group", "topic", "partition"),
        "Consumer lag in unfinished records, reported by the group's coordinator. It may be up to 10 s old, or as old "
        "as the previous scrape if measuring takes more than 0.2 s. Beyond 10,000 offsets on a node, it is measured "
        "every 20 s, and further groups have one series per topic.",
    ),
    "nebula_group_lag_seconds": MetricInfo(
        "gauge",
        ("group", "topic", "partition"),
        "Consumer lag in seconds: the age of the first record that the group has not finished, or 0 if there is none. "
        "Delayed jobs and records that wait for a retry do not count.",
    ),
    "nebula_group_stalled_seconds": MetricInfo(
        "gauge",
        ("group", "topic", "partition"),
        "How long the same record has been a consumer group's next although it has members; otherwise 0. "
        "Records that are finished or wait for a retry do not count.",
    ),
    "nebula_group_stalled_offset": MetricInfo(
        "gauge",
        ("group", "topic", "partition"),
        "The offset of a consumer group's next record. Absent unless the group is stalled there.",
    ),
    "nebula_group_rebalances": MetricInfo(
        "counter", ("cause",), "Rebalances of the groups that this node coordinates, by cause."
    ),
    "nebula_group_records": MetricInfo(
        "counter",
        ("group", "topic", "outcome"),
        "Share group records by outcome, reported by the partition's leader: "
        "acquired, accepted, released, rejected, renewed, expired "
        "(the lock timed out) or given_up (rejected, or at the delivery limit).",
    ),
    "nebula_group_records_out": MetricInfo(
        "gauge", ("group", "topic"), "Share group records that members have acquired but not yet acknowledged."
    ),
    "nebula_group_dead_letters": MetricInfo(
        "gauge",
        ("group", "topic"),
        "A group's dead letters that are neither resent nor deleted, reported by the leaders of the dead letter topic. "
        "Absent without any. It is counted after each scrape, for the next one.",
    ),
    "nebula_group_waiting_retries": MetricInfo(
        "gauge",
        ("group",),
        "A group's records that wait for another attempt, reported by its coordinator. "
        "Absent for a consumer group without any. It is counted after each scrape, for the next one.",
    ),
    "nebula_group_deleted_jobs": MetricInfo(
        "counter",
        ("group", "topic"),
        "Unfinished jobs of a share group that retention has deleted, reported by the partition's leader.",
    ),
    "nebula_topic_growth_bytes_per_day": MetricInfo(
        "gauge", ("topic",), "The growth of a topic's replicas on this node: the smaller one of the last two days."
    ),
    "nebula_disk_full_seconds": MetricInfo(
        "gauge", (), "The time until that growth fills the disk. It is missing while no topic is known to fill it."
    ),
    "nebula_reactor_stall_seconds_max": MetricInfo(
        "gauge", (), "Longest event-loop stall in the last one to two minutes."
    ),
    "nebula_reactor_stall_seconds": MetricInfo(
        "histogram", (), "Event-loop stalls, measured as the delay of a periodic timer."
    ),
    "nebula_long_turns": MetricInfo(
        "counter",
        (),
        "Event-loop iterations that took more than 50 ms of CPU time. The node's log names the cause.",
    ),
    "nebula_mirror_lag_records": MetricInfo(
        "gauge",
        ("mirror", "topic"),
        "Offsets by which the mirrored partitions led by this node are behind their source. "
        "Absent while that is unknown.",
    ),
    "nebula_mirror_lag_seconds": MetricInfo(
        "gauge",
        ("mirror", "topic"),
        "Longest time since one of the mirrored partitions led by this node was caught up. "
        "Absent while that is unknown.",
    ),
    "nebula_mirror_skipped_records": MetricInfo(
        "counter", ("mirror", "topic"), "Offsets that expired at the source before this node copied them."
    ),
    "nebula_schedules_pending": MetricInfo(
        "gauge",
        ("topic",),
        "Scheduled records that are neither delivered nor cancelled. The leader of the schedule topic reports it.",
    ),
    "nebula_schedules_due": MetricInfo(
        "gauge", ("topic",), "Pending scheduled records whose time has come. Absent in a mirror and during a restore."
    ),
    "nebula_schedules_late_seconds": MetricInfo(
        "gauge",
        ("topic",),
        "Time since the oldest pending scheduled record became due. Absent in a mirror and during a restore.",
    ),
    "nebula_schedules_delivered": MetricInfo(
        "counter",
        ("topic",),
        "Scheduled records that this node has delivered since it became the leader of the schedule topic.",
    ),
    "nebula_trouble": MetricInfo(
        "gauge",
        ("kind", "about"),
        "1 for each health problem that `nebula doctor` reports. The manual's page on monitoring lists the kinds.",
    ),
    "nebula_clock_ahead_seconds": MetricInfo(
        "gauge", (), "Offset of the node's clock from the clocks of the majority. It is 0 while they agree within 5 s."
    ),
    "nebula_certificate_left_seconds": MetricInfo(
        "gauge", (), "Time until the first of the certificates that you supplied to this node expires."
    ),
    "nebula_transaction_open_seconds_max": MetricInfo(
        "gauge", (), "Age of the oldest open transaction in the partitions that this node leads."
    ),
    "nebula_ready": MetricInfo(
        "gauge",
        (),
        "1 from the node's registration until it stops, unless it is unfit. /readyz also checks the node's replicas.",
    ),
}


def exposed(name: str) -> list[str]:
    """The names under which a metric's samples are found."""
    kind = METRICS[name].kind
    suffixes = {"counter": ["_total"], "gauge": [""], "histogram": ["_bucket", "_sum", "_count"]}[kind]
    return [name + suffix for suffix in suffixes]
