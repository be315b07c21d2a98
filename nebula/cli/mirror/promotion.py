"""The steps that end a mirror, by promotion or deletion, and open its topics to producers."""

from __future__ import annotations

import json
import re
import signal
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING, Any

import click

from nebula.broker.mirrors.comparison import obstacle_details
from nebula.cli import report_paths
from nebula.cli.commands.schedules import promotion_state, reconcile_and_report
from nebula.cli.mirror import requests
from nebula.cli.mirror.status_text import format_topic_count, last_known_lag
from nebula.cli.output import format_count, printable
from nebula.cluster.configs import FENCED, UNFINISHED, UNRECONCILED
from nebula.errors.client import ClientError
from nebula.errors.words import join_names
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
    client: NebulaClient, name: str, *, now: bool, wait: float, fence: bool, accept: Sequence[str]
) -> None:
    """Hold the schedules, fence the source, promote the mirror, and reconcile the schedules.

    :raises ClickException: the mirror is not promoted, or its schedules are not reconciled.
    """
    (found,) = requests.statuses(client, name)
    if found["state"] == "promoted":
        click.echo(f"{name} is already promoted", err=True)
        if fence:
            doubt = f"Unless its topics have {FENCED}, it may have newer records that are not here"
            click.echo(f"warning: this run has not fenced the source. {doubt}", err=True)
        targets = _promoted_targets(client, found)
        _await_nodes(client, map(schedule_topic, targets))
        return reconcile_and_report(client, targets)  # below level 7, the first command may have been killed
    schedules = MirroredSchedules(client)
    schedules.hold(found)
    with _signals_as_interrupts(), SourceFence(client, name, fence) as source:
        source.extend(found)
        if now:
            requests.send_order(client, "promote", name=name, now=True)
        else:
            found = _promote_when_ready(
                client, found, wait, {"accept": accept, "fenced": fence}, [schedules.hold, source.extend]
            )
    opened = f"{format_topic_count(found)} open to producers"
    if now:
        if not schedules.is_done_by_nodes:
            _reserve_schema_ids(client, found["partitions"])
        outcome = f"promoted {name} without waiting: {opened}; {last_known_lag(found)}"
    else:
        outcome = f"promoted {name}: {opened}. Start the clients with this cluster's address"
    # A cluster below level 6 does not keep the report of a promotion.
    for line in _promotion_report(client, name) or ([] if now else found.get("report", [])):
        click.echo(printable(line), err=True)
    click.echo(outcome, err=True)
    if now:
        _note_lagging_topics(found)
    _note_paused_schedules(client, found)
    schedules.reconcile()


def delete_mirror(client: NebulaClient, name: str, *, dry_run: bool) -> None:
    """Delete a mirror without comparing it with its source, and reconcile its schedules."""
    (found,) = requests.statuses(client, name)
    opened = (
        f"; {format_topic_count(found)} {'then' if dry_run else 'now'} open to producers" if found["partitions"] else ""
    )
    if dry_run:
        return click.echo(f"would delete mirror {name}{opened}; add --yes to do it", err=True)
    schedules = MirroredSchedules(client)
    schedules.hold(found)
    requests.send_order(client, "delete", name=name)
    # A registry that has caught up stays equal to its source, so that another mirror can adopt it.
    _reserve_schema_ids(client, (row for row in found["partitions"] if row["lag_records"] != 0))
    click.echo(f"deleted mirror {name}{opened}", err=True)
    _note_paused_schedules(client, found)
    schedules.reconcile()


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
    with suppress(ClientError):
        if name.startswith(RETRY_PREFIX) and (config := client.topic_configs(name).get(TOPICS_CONFIG)) and config.value:
            return config.value.split(",")
    return []


def _note_lagging_topics(mirror: MirrorStatus) -> None:
    """Name the topics that are known to lack records. Any other may lack those written after the last fetch.
    Offsets are copied apart from records, and may be newer."""
    rows = (row for row in mirror["partitions"] if row["source_end"] is None or row["source_end"] > (row["end"] or 0))
    names = sorted({row["topic"] for row in rows})
    if mirror["partitions"]:
        shown = join_names([*names, "any other topic" if names else "any topic"])
        advice = "A group whose application wrote them may skip their input; `nebula group reset` rewinds it"
        click.echo(f"note: the last records of {shown} may not have been copied. {advice}", err=True)


def _note_paused_schedules(client: NebulaClient, mirror: MirrorStatus) -> None:
    """Name the schedules that a restore has left to this mirror, and that it has not adopted.
    They stay paused, because the source may still deliver them."""
    adopted = {row["topic"] for row in mirror["partitions"]}
    try:
        for target in (each for each in _promoted_targets(client, mirror) if schedule_topic(each) not in adopted):
            if (config := client.topic_configs(schedule_topic(target)).get(UNRECONCILED)) and config.value:
                advice = f"If the source does not deliver them, run `nebula schedule reconcile {target}`"
                click.echo(f"note: the schedules of {target} were not mirrored, and are paused. {advice}", err=True)
    except ClientError as failed:
        click.echo(f"not verified: whether schedules are still paused ({failed.text or failed.what})", err=True)


def _reserve_schema_ids(client: NebulaClient, partitions: Iterable[MirroredPartitionStatus]) -> None:
    """If the registry is among these partitions, skip the IDs that its source may have given out."""
    from nebula.backup.schema_ids import reserve_schema_ids
    from nebula.schemas.store import SCHEMAS_TOPIC

    try:
        if any(row["topic"] == SCHEMAS_TOPIC for row in partitions):
            reserve_schema_ids(client)
    except ClientError as failed:
        click.echo(f"warning: the IDs of schemas that were not copied may be given out again: {failed}", err=True)


def _await_nodes(client: NebulaClient, topics: Iterable[str]) -> None:
    """Wait until the nodes have reconciled these schedule topics, and print the results.

    :raises ClickException: records are lost, or the nodes need longer.
    """
    deadline, failures = time.monotonic() + FINISH_S, []
    for topic in topics:
        while (text := promotion_state(client, topic)).startswith(UNFINISHED) and time.monotonic() < deadline:
            requests.statuses(client)
            time.sleep(POLL_S)
        if text.startswith(UNFINISHED):
            target = target_of(topic)
            failures.append(f"the schedules of {target} so far. The nodes go on; see `nebula schedule status {target}`")
        elif text:
            with suppress(ValueError, KeyError, TypeError):  # anyone who may alter the topic can set the config
                failures += map(str, json.loads(text)["failures"])
                for note in json.loads(text)["notes"]:
                    click.echo(printable(str(note)), err=True)
    if failures:
        raise click.ClickException(printable(f"not reconciled: {'; '.join(failures)}"))


class SourceFence(AbstractContextManager["SourceFence"]):
    """Fences the source if that is wanted, and opens it again if the block ends without a promotion."""

    def __init__(self, client: NebulaClient, name: str, is_wanted: bool) -> None:
        self._client, self._name, self._is_wanted = client, name, is_wanted
        self.topics: set[str] = set()

    def extend(self, mirror: MirrorStatus) -> None:
        """Fence the mirror's topics, unless they all are fenced."""
        topics = {row["topic"] for row in mirror["partitions"]}
        is_reopened = any(each["kind"] == "fence" for each in obstacle_details(mirror))
        if self._is_wanted and (is_reopened or not topics <= self.topics):
            self.topics |= topics
            try:
                requests.send_order(self._client, "fence", name=self._name)
            except click.ClickException as failed:
                if is_reopened and requests.statuses(self._client, self._name)[0]["state"] == "promoted":
                    return  # the status was outdated, and the nodes have found the fence
                text = f"{self._name} is not promoted, because its source cannot be fenced: {failed.message}"
                raise click.ClickException(
                    f"{text.rstrip('.')}. To promote it anyway, omit --fence. If the source is gone, add --now"
                ) from None
            click.echo(f"fenced {format_count(len(self.topics), 'topic')} at the source", err=True)

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if error is None or not self.topics:
            return
        try:
            if requests.statuses(self._client, self._name)[0]["state"] == "active":
                requests.send_order(self._client, "fence", name=self._name, withdraw=True)
                click.echo("removed the fence of this promotion from the source", err=True)
        except (click.ClickException, ClientError):
            click.echo(
                f"warning: topics at the source may be fenced. To open one, delete its config {FENCED}", err=True
            )


class MirroredSchedules:
    """The schedule topics of a mirror that is about to end. A failure with one of them does not prevent that.

    From level 7 on, the nodes hold and reconcile them, and the command only waits for that.
    """

    def __init__(self, client: NebulaClient) -> None:
        self._client = client
        self._held: dict[str, list[int | None]] = {}
        """By target, the ends of its partitions when its schedule topic was last held."""
        self._failures: dict[str, str] = {}
        self._targets: set[str] = set()
        self.is_done_by_nodes = bool(
            requests.fetch_report(client, report_paths.MIRRORS, "mirrors").get("finishes_promotions")
        )

    def hold(self, mirror: MirrorStatus) -> None:
        """Keep the schedule topics from delivering until `reconcile`."""
        from nebula.backup.schedule_reconciliation import hold_mirror

        topics = {row["topic"] for row in mirror["partitions"]}
        self._targets = topics.intersection(map(target_of, topics))
        for target in () if self.is_done_by_nodes else sorted(self._targets):
            ends = [row["end"] for row in mirror["partitions"] if row["topic"] == target]
            try:
                if self._held.get(target) != ends:
                    hold_mirror(self._client, target)
                    self._held[target] = ends
            except ClientError as failed:
                self._failures[target] = failed.text or failed.what

    def reconcile(self) -> None:
        _await_nodes(self._client, map(schedule_topic, sorted(self._targets)))
        failures = [
            f"the schedules of {target}, whose last deliveries may be lost or repeated ({why})"
            for target, why in self._failures.items()
            if target not in self._held
        ]
        reconcile_and_report(self._client, list(self._held), failures)


def _promotion_report(client: NebulaClient, name: str) -> list[str]:
    (found,) = requests.statuses(client, name)
    return found.get("report", []) if found["state"] == "promoted" else []


def _promote_when_ready(
    client: NebulaClient,
    found: MirrorStatus,
    wait: float,
    terms: dict[str, Any],
    observers: Iterable[Callable[[MirrorStatus], None]],
) -> MirrorStatus:
    """Repeat the request for a promotion until it is done. Return the last status before it.

    :param terms: further fields of the request.
    :param observers: they are called with each status.
    :raises ClickException: time is over.
    """
    name = found["name"]
    deadline = time.monotonic() + wait
    shown: list[str] = []
    try:
        requests.send_order(client, "promote", name=name, **terms)
        while True:
            (latest,) = requests.statuses(client, name)
            if latest["state"] == "promoted":
                return found
            found = latest
            for observe in observers:
                observe(found)
            if time.monotonic() >= deadline:
                break
            for obstacle in found["obstacles"]:
                if obstacle not in shown:
                    click.echo(f"waiting: {printable(obstacle)}", err=True)
            shown = found["obstacles"]
            time.sleep(POLL_S)
            requests.send_order(client, "promote", name=name, again=True, **terms)
    except (KeyboardInterrupt, click.ClickException):
        requests.send_order(client, "promote", name=name, withdraw=True)
        if requests.statuses(client, name)[0]["state"] == "promoted":
            click.echo(f"{name} is already promoted", err=True)
        raise
    requests.send_order(client, "promote", name=name, withdraw=True)
    if requests.statuses(client, name)[0]["state"] == "promoted":
        return found
    why = printable("; ".join(found["obstacles"])) or "the last check has not finished"
    has_kinds = any(each["is_acceptable"] for each in obstacle_details(found))
    advice = (
        "accept an obstacle with --accept and the kind in its brackets" if has_kinds else "skip all checks with --now"
    )
    raise click.ClickException(f"{name} is not promoted after {wait:g} s: {why}. Run the command again, or {advice}")
