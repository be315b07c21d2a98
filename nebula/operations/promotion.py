"""The steps that end a mirror, by promotion or deletion, and open its topics to producers."""

import json
import re
import signal
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING, Any

from nebula.cluster.configs import FENCED, UNFINISHED, UNRECONCILED
from nebula.cluster.mirrors import SOURCE_HAS_NO_FENCE, SOURCE_IS_SILENT
from nebula.errors.client import ClientError, NoSuchTopic
from nebula.errors.words import format_count, join_names, printable
from nebula.operations import mirrors
from nebula.operations.errors import OperationFailed
from nebula.operations.feedback import Feedback
from nebula.operations.schedules import promotion_state
from nebula.platforms import POSIX
from nebula.records.retries import PREFIX as RETRY_PREFIX
from nebula.records.retries import TOPICS_CONFIG
from nebula.records.schedules import schedule_topic, target_of

if TYPE_CHECKING:
    from nebula.broker.mirrors.types import MirroredPartitionStatus, MirrorStatus
    from nebula.client import NebulaClient

POLL_S = 0.5
FINISH_S = 60.0
"""How long a command waits for the nodes to finish a promotion."""


def promote_mirror(
    client: NebulaClient,
    name: str,
    feedback: Feedback,
    *,
    now: bool,
    wait: float,
    fence: bool | None,
    accept: Sequence[str],
) -> None:
    """Fence the source, promote the mirror, and wait until the nodes have reconciled its schedules.

    :param fence: None fences the source if it is Nebula.
    :raises OperationFailed: the mirror is not promoted, its schedules are not reconciled, or its source stays open.
    """
    (mirror,) = mirrors.statuses(client, name)
    if mirror["state"] == "promoted":
        feedback.note(f"{name} is already promoted")
        if fence:
            risk = f"Unless its topics have {FENCED}, it may have newer records that are not here"
            feedback.note(f"warning: this run has not fenced the source. {risk}")
        _await_nodes(client, map(schedule_topic, _promoted_targets(client, mirror)), feedback)
        return
    with _signals_as_interrupts(), SourceFence(client, name, fence, feedback) as source:
        source.extend(mirror, may_fail=now and fence is None)
        if now:
            mirrors.send_operation(client, "promote", name=name, now=True)
        else:
            mirror = _promote_when_ready(
                client,
                mirror,
                wait,
                lambda: {"accept": accept, "fenced": source.is_wanted},
                source.extend,
                feedback,
            )
    opened = f"{_format_topic_count(mirror)} open to producers"
    if now:
        outcome = f"promoted {name} without waiting: {opened}; {_last_known_lag(mirror)}"
    else:
        outcome = f"promoted {name}: {opened}. Start the clients with this cluster's address"
    for line in _promotion_report(client, name):
        feedback.note(printable(line))
    feedback.note(outcome)
    _protect_foreign_schema_ids(client, mirror, feedback)
    if now:
        _note_lagging_topics(mirror, feedback)
    _note_paused_schedules(client, mirror, feedback)
    _await_nodes(client, _schedule_topics(mirror), feedback)
    if source.failure:
        raise OperationFailed(f"{name} is promoted, but its source still accepts records: {source.failure}")


def delete_mirror(client: NebulaClient, name: str, feedback: Feedback, *, dry_run: bool) -> None:
    """Delete a mirror without comparing it with its source, and reconcile its schedules."""
    (mirror,) = mirrors.statuses(client, name)
    when = "then" if dry_run else "now"
    opened = f"; {_format_topic_count(mirror)} {when} open to producers" if mirror["partitions"] else ""
    if dry_run:
        feedback.note(f"would delete mirror {name}{opened}; add --yes to do it")
        return
    mirrors.send_operation(client, "delete", name=name)
    # A registry that has caught up stays equal to its source, so that another mirror can adopt it.
    _reserve_schema_ids(client, (row for row in mirror["partitions"] if row["lag_records"] != 0), feedback)
    feedback.note(f"deleted mirror {name}{opened}")
    _note_paused_schedules(client, mirror, feedback)
    _await_nodes(client, _schedule_topics(mirror), feedback)


@contextmanager
def _signals_as_interrupts() -> Iterator[None]:
    """Let SIGTERM and SIGHUP end the block as Ctrl-C does, so that a promotion and its fence are withdrawn."""
    numbers = (signal.SIGTERM, signal.SIGHUP) if POSIX and threading.current_thread() is threading.main_thread() else ()
    with ExitStack() as stack:
        for number in numbers:
            if signal.getsignal(number) != signal.SIG_IGN:  # as under nohup
                stack.callback(signal.signal, number, signal.signal(number, signal.default_int_handler))
        yield


def _promoted_targets(client: NebulaClient, mirror: MirrorStatus) -> list[str]:
    """The topics of a promoted mirror that have schedule topics. Those that a restore is filling are not its own."""
    targets = {name: target_of(name) for name in client.topics(internal=True) if target_of(name)}
    return [
        target
        for name, target in targets.items()
        if any(re.fullmatch(mirror["topics"], each) for each in (target, *_job_topics(client, target)))
        and client.topic_configs(name)["nebula.restoring"].value != "true"
    ]


def _job_topics(client: NebulaClient, name: str) -> list[str]:
    """The topics whose retries a topic holds. A mirror of one of them copies it too."""
    with suppress(NoSuchTopic):
        if name.startswith(RETRY_PREFIX) and (config := client.topic_configs(name).get(TOPICS_CONFIG)) and config.value:
            return config.value.split(",")
    return []


def _note_lagging_topics(mirror: MirrorStatus, feedback: Feedback) -> None:
    """Name the topics that are known to lack records. Any other may lack those written after the last fetch.
    Offsets are copied apart from records, and may be newer."""
    rows = (row for row in mirror["partitions"] if row["source_end"] is None or row["source_end"] > (row["end"] or 0))
    names = sorted({row["topic"] for row in rows})
    if mirror["partitions"]:
        shown = join_names([*names, "any other topic" if names else "any topic"])
        advice = "A group whose application wrote them may skip their input; `nebula group reset` rewinds it"
        feedback.note(f"note: the last records of {shown} may not have been copied. {advice}")


def _note_paused_schedules(client: NebulaClient, mirror: MirrorStatus, feedback: Feedback) -> None:
    """Name the schedules that a restore has left to this mirror, and that it has not adopted.
    They stay paused, because the source may still deliver them."""
    adopted = {row["topic"] for row in mirror["partitions"]}
    try:
        for target in (each for each in _promoted_targets(client, mirror) if schedule_topic(each) not in adopted):
            if (config := client.topic_configs(schedule_topic(target)).get(UNRECONCILED)) and config.value:
                advice = f"If the source does not deliver them, run `nebula schedule reconcile {target}`"
                feedback.note(f"note: the schedules of {target} were not mirrored, and are paused. {advice}")
    except ClientError as failed:
        feedback.note(f"not verified: whether schedules are still paused ({failed.text or failed.what})")


def _reserve_schema_ids(
    client: NebulaClient, partitions: Iterable[MirroredPartitionStatus], feedback: Feedback
) -> None:
    """If the registry is among these partitions, skip the IDs that its source may have given out."""
    from nebula.backup.schema_ids import reserve_schema_ids
    from nebula.schemas.store import SCHEMAS_TOPIC

    if any(row["topic"] == SCHEMAS_TOPIC for row in partitions):
        with _warning_of_reused_ids(feedback):
            reserve_schema_ids(client)


def _protect_foreign_schema_ids(client: NebulaClient, mirror: MirrorStatus, feedback: Feedback) -> None:
    """Skip the source's IDs if the mirror has not copied its registry, unless the source has none.

    No record is examined, because a failover cannot wait until all are read.
    """
    from nebula.backup.cluster_access import ClusterAccess
    from nebula.backup.schema_ids import read_registry, reserve_in_open_registry
    from nebula.schemas.store import SCHEMAS_TOPIC

    if not mirror["partitions"] or any(row["topic"] == SCHEMAS_TOPIC for row in mirror["partitions"]):
        return
    with _warning_of_reused_ids(feedback):
        if (has_registry := SCHEMAS_TOPIC in client.topics()) or not re.fullmatch(mirror["topics"], SCHEMAS_TOPIC):
            reserve_in_open_registry(ClusterAccess(client))
            if not has_registry:
                feedback.note(
                    f"note: created {SCHEMAS_TOPIC}, so that no new schema gets an ID that a copied record names. "
                    "Delete that topic before you mirror or restore the source's registry"
                )
            if any(read_registry(client).everything()):
                feedback.note(
                    "not verified: that the schema IDs in the copied records mean the same here, because this mirror "
                    f"has not copied {SCHEMAS_TOPIC}"
                )


@contextmanager
def _warning_of_reused_ids(feedback: Feedback) -> Iterator[None]:
    try:
        yield
    except ClientError as failed:
        feedback.note(f"warning: the IDs of schemas that were not copied may be given out again: {failed}")


def _await_nodes(client: NebulaClient, topics: Iterable[str], feedback: Feedback) -> None:
    """Wait until the nodes have reconciled these schedule topics, and report the results.

    :raises OperationFailed: records are lost, or the nodes need longer.
    """
    deadline, failures = time.monotonic() + FINISH_S, []
    for topic in topics:
        while (text := promotion_state(client, topic)).startswith(UNFINISHED) and time.monotonic() < deadline:
            mirrors.statuses(client)
            time.sleep(POLL_S)
        if text.startswith(UNFINISHED):
            target = target_of(topic)
            failures.append(f"the schedules of {target} so far. The nodes go on; see `nebula schedule status {target}`")
        elif text:
            try:
                failures += map(str, json.loads(text)["failures"])
                for note in json.loads(text)["notes"]:
                    feedback.note(printable(str(note)))
            except ValueError, KeyError, TypeError:  # anyone who may alter the topic can set the config
                feedback.note(f"not verified: the schedules of {target_of(topic)}, whose result cannot be read")
    if failures:
        raise OperationFailed(printable(f"not reconciled: {'; '.join(failures)}"))


class SourceFence(AbstractContextManager["SourceFence"]):
    """Fences the source if that is wanted, and opens it again if the block ends without a promotion."""

    def __init__(self, client: NebulaClient, name: str, fence: bool | None, feedback: Feedback) -> None:
        self._client, self._name, self._feedback = client, name, feedback
        self._is_optional, self.is_wanted = fence is None, fence is not False
        self.topics: set[str] = set()
        self.failure = ""
        """Why a source that responds is not fenced, if the promotion has gone ahead."""

    def extend(self, mirror: MirrorStatus, may_fail: bool = False) -> None:
        """Fence the mirror's topics, unless they all are fenced.

        :param may_fail: the promotion is urgent, and goes ahead without the fence.
        """
        topics = {row["topic"] for row in mirror["partitions"]}
        is_reopened = any(each["kind"] == "fence" for each in mirror["obstacle_details"])
        if not self.is_wanted or (not is_reopened and topics <= self.topics):
            return
        self.topics |= topics
        try:
            mirrors.send_operation(self._client, "fence", name=self._name)
        except OperationFailed as failed:
            why = str(failed).rstrip(".")
            if is_reopened and mirrors.statuses(self._client, self._name)[0]["state"] == "promoted":
                return  # the status was outdated, and the nodes have found the fence
            if (self._is_optional and SOURCE_HAS_NO_FENCE in why) or (may_fail and SOURCE_IS_SILENT in why):
                self.is_wanted, self.topics = False, set()
                self._feedback.note(f"note: the source is not fenced, so keep its producers stopped: {why}")
            elif may_fail:
                self.failure = why
            else:
                text = f"{self._name} is not promoted, because its source cannot be fenced: {why}"
                raise OperationFailed(
                    f"{text}. To promote it anyway, use --no-fence. If the source is gone, use only --now"
                ) from None
        else:
            self._feedback.note(f"fenced {format_count(len(self.topics), 'topic')} at the source")

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if error is None or not self.topics:
            return
        try:
            if mirrors.statuses(self._client, self._name)[0]["state"] == "active":
                mirrors.send_operation(self._client, "fence", name=self._name, withdraw=True)
                self._feedback.note("removed the fence of this promotion from the source")
        except OperationFailed, ClientError:
            self._feedback.note(f"warning: topics at the source may be fenced. To open one, delete its config {FENCED}")


def _schedule_topics(mirror: MirrorStatus) -> list[str]:
    """The schedule topics that a mirror copies together with their targets."""
    topics = {row["topic"] for row in mirror["partitions"]}
    return sorted(name for name in topics if target_of(name) in topics)


def _promotion_report(client: NebulaClient, name: str) -> list[str]:
    (mirror,) = mirrors.statuses(client, name)
    return mirror.get("report", []) if mirror["state"] == "promoted" else []


def _promote_when_ready(
    client: NebulaClient,
    mirror: MirrorStatus,
    wait: float,
    fields: Callable[[], dict[str, Any]],
    observe: Callable[[MirrorStatus], None],
    feedback: Feedback,
) -> MirrorStatus:
    """Repeat the request for a promotion until it is done. Return the last status before it.

    :param fields: returns further fields of the request.
    :param observe: is called with each status.
    :raises OperationFailed: the promotion is not possible within `wait` seconds.
    """
    name = mirror["name"]
    deadline = time.monotonic() + wait
    shown: list[str] = []
    try:
        mirrors.send_operation(client, "promote", name=name, **fields())
        while True:
            (latest,) = mirrors.statuses(client, name)
            if latest["state"] == "promoted":
                return mirror
            mirror = latest
            observe(mirror)
            if time.monotonic() >= deadline:
                break
            for obstacle in mirror["obstacles"]:
                if obstacle not in shown:
                    feedback.note(f"waiting: {printable(obstacle)}")
            shown = mirror["obstacles"]
            time.sleep(POLL_S)
            mirrors.send_operation(client, "promote", name=name, again=True, **fields())
    except KeyboardInterrupt, OperationFailed:
        mirrors.send_operation(client, "promote", name=name, withdraw=True)
        if mirrors.statuses(client, name)[0]["state"] == "promoted":
            feedback.note(f"{name} is already promoted")
        raise
    mirrors.send_operation(client, "promote", name=name, withdraw=True)
    if mirrors.statuses(client, name)[0]["state"] == "promoted":
        return mirror
    why = printable("; ".join(mirror["obstacles"])) or "the last check has not finished"
    has_kinds = any(each["is_acceptable"] for each in mirror["obstacle_details"])
    advice = (
        "accept an obstacle with --accept and the kind in its brackets" if has_kinds else "skip all checks with --now"
    )
    raise OperationFailed(f"{name} is not promoted after {wait:g} s: {why}. Run the command again, or {advice}")


def _last_known_lag(mirror: MirrorStatus) -> str:
    ends = ((row["source_end"], row["end"]) for row in mirror["partitions"] if row["state"] != "stopped")
    lags = [max(0, source_end - end) for source_end, end in ends if source_end is not None and end is not None]
    unknown = len(mirror["partitions"]) - len(lags)
    if not lags:
        return "last known lag: unknown" + (f" for {format_count(unknown, 'partition')}" if unknown else "")
    text = f"last known lag: {format_count(sum(lags), 'record')}, {mirror['lag_seconds']:.0f} s"
    return f"{text}; unknown for {format_count(unknown, 'partition')}" if unknown else text


def _format_topic_count(mirror: MirrorStatus) -> str:
    return format_count(len({row["topic"] for row in mirror["partitions"]}), "topic")
