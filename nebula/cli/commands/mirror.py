"""`nebula mirror create|status|verify|promote|delete`:
follow another cluster with the same offsets, and take over from it."""

from __future__ import annotations

import json
import re
import signal
import threading
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING, Any

import click

from nebula.broker.mirrors.comparison import obstacle_details
from nebula.cli import report_paths
from nebula.cli.advice import with_cluster
from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.commands.schedules import promotion_state, reconcile_and_report
from nebula.cli.output import format_count, output_option, printable, show, show_one, table
from nebula.cli.report_paths import ReportPath, ReportT
from nebula.cluster.configs import FENCED, UNFINISHED, UNRECONCILED
from nebula.errors.client import ClientError, InvalidRequest
from nebula.errors.words import join_names
from nebula.platforms import POSIX
from nebula.records.retries import PREFIX as RETRY_PREFIX
from nebula.records.retries import TOPICS_CONFIG
from nebula.records.schedules import schedule_topic, target_of

if TYPE_CHECKING:
    from nebula.broker.mirrors.types import MirroredPartitionStatus, MirrorStatus
    from nebula.client import NebulaClient

AT = "nebula.cli.commands.mirror:"
COMMANDS = {
    "create": (AT + "create", "Start mirroring a cluster from the nodes' sources file."),
    "status": (AT + "status", "Show lag, errors, and what a promotion would wait for."),
    "verify": (AT + "verify", "Compare a mirror with its source, as a promotion does."),
    "promote": (AT + "promote", "Stop following, and open the topics to producers."),
    "delete": (AT + "delete", "Delete a mirror, and keep its topics."),
}
ALIASES = {"list": "status", "ls": "status", "describe": "status", "add": "create", "rm": "delete", "remove": "delete"}
POLL_S = 0.5
FINISH_S = 60.0
"""How long a command waits for the nodes to finish a promotion."""
ACTIVITY = ("lag", "producers", "commits", "members")
accept_option = click.option(
    "--accept",
    multiple=True,
    metavar="KIND[:NAME]",
    help="Accept the obstacles of the kind that is shown in brackets, or only those of one topic or group. Repeatable.",
)


@click.group(cls=LazyGroup, commands_at=COMMANDS, aliases=ALIASES)
def mirror() -> None:
    """Follow a Kafka or Nebula cluster with the same offsets, and take over from it."""


def _report(client: NebulaClient, path: ReportPath[ReportT], feature: str) -> ReportT:
    """:raises ClickException: the cluster does not have that report, or refuses it."""
    from nebula.client.reports import UnknownReport, require_report

    try:
        report = require_report(client, path)
    except InvalidRequest as refused:
        advice = f"the node that answered runs a release without {feature}. Upgrade the cluster first"
        raise click.ClickException(advice if isinstance(refused, UnknownReport) else refused.text) from None
    if report is None:
        raise click.ClickException("this cluster is not Nebula. Pass the address of the cluster that follows, with -b")
    return report


def _mirrors(client: NebulaClient, name: str | None = None) -> list[MirrorStatus]:
    """The status of one mirror, or of all. :raises ClickException: there is no such mirror, or the cluster refuses."""
    report = _report(client, report_paths.MIRRORS, "mirrors")
    found = [each for each in report["mirrors"] if name in (None, each["name"])]
    if name is not None and not found:
        known = ", ".join(each["name"] for each in report["mirrors"]) or "none"
        raise click.ClickException(f"there is no mirror {name!r}. The mirrors are: {known}")
    return found


def _order(client: NebulaClient, order: str, **fields: Any) -> None:
    """Send an order to the first node that can be reached. All of them can be repeated."""
    nodes = sorted(client.nodes(), key=lambda node: not node.running)
    for node in nodes:
        try:
            return client.order(node.id, f"mirror-{order}", json.dumps(fields))  # type: ignore[no-any-return]
        except ClientError as failed:
            if failed.kafka_code is not None:
                raise click.ClickException(failed.text) from None
            if node is nodes[-1]:
                raise


@click.command()
@click.argument("name")
@click.option(
    "--topics", default=".*", show_default=True, metavar="REGEX", help="The topics to follow, by their whole names."
)
@click.option(
    "--groups",
    default=".*",
    show_default=True,
    metavar="REGEX",
    help="The groups whose offsets are copied; '' for none.",
)
@click.option("--access", is_flag=True, help="Also copy ACLs and quotas.")
@click.option("--users", is_flag=True, help="Like --access, and also copy the users of a Nebula source.")
@click.option(
    "--readopt", is_flag=True, help="Also follow the matching topics that were promoted earlier, and close them."
)
@brokers_option
def create(name: str, topics: str, groups: str, access: bool, users: bool, readopt: bool, brokers: BrokerList) -> None:
    """Follow the source NAME of the nodes' --sources-file. Run it again to change the options.

    Consumers can read mirrored topics, and producers are refused until `nebula mirror promote`.
    An existing topic is adopted if the source continues its records, unless it was promoted from that source.
    """
    with connect(brokers) as client:
        if (
            not _report(client, report_paths.MIRRORS, "mirrors").get("finishes_promotions") and users
        ):  # 0.4.0 would ignore it
            raise click.ClickException("the cluster's level is too low for --users. Run `nebula upgrade`")
        _order(client, "create", name=name, topics=topics, groups=groups, access=access, users=users, readopt=readopt)
    click.echo(f"following {name}; `nebula mirror status {name}` shows the progress", err=True)


@click.command()
@click.argument("name", required=False)
@click.option("--partitions", is_flag=True, help="Show a row for each partition instead of each topic.")
@brokers_option
@output_option
def status(name: str | None, partitions: bool, brokers: BrokerList, output: str) -> None:
    """List the mirrors, or show the topics of the mirror NAME, its errors, and what a promotion would wait for."""
    with connect(brokers) as client:
        mirrors = _mirrors(client, name)
    found = [{**each, "lag_records": _total_lag(each)} for each in mirrors]
    if name is None:
        columns = ("name", "state", "topics", "lag_records", "lag_seconds", "contact_seconds", "error")
        rows = found if output == "json" else [_with_unknown({key: each[key] for key in columns}) for each in found]
        show(rows, output, "no mirrors; `nebula mirror create` starts one")
    elif output == "json":
        show_one(found[0], output)
    else:
        click.echo(with_cluster("\n".join(_description(mirrors[0], partitions))))


def _description(found: MirrorStatus, partitions: bool) -> Iterator[str]:
    if found["state"] == "promoted":
        yield f"{found['name']} is promoted: its topics are ordinary ones"
        yield from map(printable, found.get("report", ()))
        return
    contact = "none yet" if found["contact_seconds"] is None else f"{found['contact_seconds']:.0f} s ago"
    if _total_lag(found) is None:
        unknown = sum(row["lag_records"] is None for row in found["partitions"])
        lag = f"has an unknown lag in {format_count(unknown, 'partition')}" if unknown else "has an unknown lag"
    else:
        lag = f"is {format_count(found['lag_records'], 'record')} behind"
    if unmirrored := found.get("unmirrored_topics"):
        lag += f", and leaves out {format_count(unmirrored, 'matching topic')}"
    yield f"{found['name']} {lag}; last contact: {contact}"
    rows = found["partitions"] if partitions else _by_topic(found["partitions"])
    yield from (
        table([_with_unknown(row) for row in rows])
        if rows
        else [f"no topic is mirrored yet; the pattern is {found['topics']!r}"]
    )
    yield from (f"note: {printable(note)}" for note in found["notes"])
    if found["error"]:
        yield f"error: {printable(found['error'])}"
    elif found["obstacles"]:
        yield from (f"promotion would wait: {printable(obstacle)}" for obstacle in found["obstacles"])
    else:
        yield "ready for promotion"


def _total_lag(found: MirrorStatus) -> int | None:
    return found["lag_records"] if found.get("lag_known", True) else None


def _with_unknown(row: Mapping[str, Any]) -> dict[str, Any]:
    return {**row, "lag_records": "unknown"} if row["lag_records"] is None else dict(row)


def _by_topic(partitions: list[MirroredPartitionStatus]) -> list[dict[str, Any]]:
    """A row for each topic, with the state of its worst partition."""
    topics: dict[str, list[MirroredPartitionStatus]] = {}
    for row in partitions:
        topics.setdefault(row["topic"], []).append(row)
    rows = []
    for topic, own in topics.items():
        worst = max(own, key=lambda row: ("copying", "checking", "failing", "stopped").index(row["state"]))
        lags = [row["lag_records"] for row in own]
        rows.append(
            {
                "topic": topic,
                "partitions": len(own),
                "state": worst["state"],
                "lag_records": None if None in lags else sum(filter(None, lags)),
                "lag_seconds": max(row["lag_seconds"] or 0.0 for row in own),
                "skipped_records": sum(row["skipped_records"] for row in own),
                "reason": worst["reason"] and f"partition {worst['partition']}: {worst['reason']}",
            }
        )
    return rows


def _last_known_lag(found: MirrorStatus) -> str:
    ends = ((row["source_end"], row["end"]) for row in found["partitions"] if row["state"] != "stopped")
    lags = [max(0, source_end - end) for source_end, end in ends if source_end is not None and end is not None]
    unknown = len(found["partitions"]) - len(lags)
    if not lags:
        return (
            f"last known lag: unknown for {format_count(unknown, 'partition')}"
            if unknown
            else "last known lag: unknown"
        )
    text = f"last known lag: {format_count(sum(lags), 'record')}, {found['lag_seconds']:.0f} s"
    return f"{text}; unknown for {format_count(unknown, 'partition')}" if unknown else text


@click.command()
@click.argument("name")
@click.option("--records", is_flag=True, help="Also read every record in both clusters, and compare them.")
@click.option("--running", is_flag=True, help="The source is in use: accept lag and active clients.")
@accept_option
@brokers_option
@output_option
def verify(name: str, records: bool, running: bool, accept: tuple[str, ...], brokers: BrokerList, output: str) -> None:
    """Compare the mirror NAME with its source, as `promote` does, and leave it running.

    The comparison covers log starts, ends, leader epochs, the offsets of groups, and the configs that decide what a
    topic keeps and accepts. The exit status is 1 if there is an obstacle that is not accepted.
    """
    accepted = [*accept, *(ACTIVITY if running else ())]
    request = json.dumps({"name": name, "job": uuid.uuid4().hex, "accept": accepted, "records": records})
    with connect(brokers) as client:
        (found,) = _mirrors(client, name)
        if found["state"] == "promoted":
            raise click.ClickException(
                f"{name} is promoted, and no longer follows its source. "
                f"`nebula mirror status {name}` shows what its promotion compared"
            )
        while (
            result := _report(client, report_paths.MIRROR_VERIFICATION + request, "`nebula mirror verify`")[
                "verification"
            ]
        ) is None:
            pass  # each request waits for a while
    if output == "json":
        show_one(result, output)
    else:
        lines = [*result["report"], *(f"obstacle: {each}" for each in result["obstacles"])]
        click.echo(with_cluster("\n".join(map(printable, lines))))
    if result["obstacles"]:
        raise click.ClickException(f"{name} is not verified: {format_count(len(result['obstacles']), 'obstacle')}")
    click.echo(f"verified {name}: no obstacle remains", err=True)


@click.command()
@click.argument("name")
@click.option(
    "--now", is_flag=True, help="Do not wait for the source. Records that are not copied yet remain only at the source."
)
@click.option(
    "--wait",
    type=click.FloatRange(min=0),
    default=300,
    show_default=True,
    metavar="SECONDS",
    help="Timeout in seconds.",
)
@click.option(
    "--fence", is_flag=True, help="First close the topics at a Nebula source, so that no producer writes there."
)
@accept_option
@brokers_option
def promote(name: str, now: bool, wait: float, fence: bool, accept: tuple[str, ...], brokers: BrokerList) -> None:
    """Make the topics of the mirror NAME ordinary ones. First stop the source's producers and consumers.

    The command waits until the comparison of `nebula mirror verify` finds no difference, no known loss and no active
    client, except those that you accept. It prints what it has compared. If it gives up, the mirror keeps running. If
    it is killed, run it again; with --wait 0 to give up.
    """
    if now and accept:
        raise click.UsageError("--now compares nothing, so it takes no --accept")
    with connect(brokers) as client:
        (found,) = _mirrors(client, name)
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
                _order(client, "promote", name=name, now=True)
            else:
                found = _promote_when_ready(
                    client, found, wait, {"accept": accept, "fenced": fence}, [schedules.hold, source.extend]
                )
        if now:
            if not schedules.is_done_by_nodes:
                _reserve_schema_ids(client, found["partitions"])
            outcome = f"promoted {name} without waiting: {_topics(found)} open to producers; {_last_known_lag(found)}"
        else:
            outcome = (
                f"promoted {name}: {_topics(found)} open to producers. Start the clients with this cluster's address"
            )
        # A cluster below level 6 does not keep the report of a promotion.
        for line in _promotion_report(client, name) or ([] if now else found.get("report", [])):
            click.echo(printable(line), err=True)
        click.echo(outcome, err=True)
        if now:
            _note_lagging_topics(found)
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
            _mirrors(client)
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
                _order(self._client, "fence", name=self._name)
            except click.ClickException as failed:
                if is_reopened and _mirrors(self._client, self._name)[0]["state"] == "promoted":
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
            if _mirrors(self._client, self._name)[0]["state"] == "active":
                _order(self._client, "fence", name=self._name, withdraw=True)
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
        self.is_done_by_nodes = bool(_report(client, report_paths.MIRRORS, "mirrors").get("finishes_promotions"))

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
    (found,) = _mirrors(client, name)
    return found.get("report", []) if found["state"] == "promoted" else []


def _promote_when_ready(
    client: NebulaClient,
    found: MirrorStatus,
    wait: float,
    terms: dict[str, Any],
    observers: Iterable[Callable[[Any], None]],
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
        _order(client, "promote", name=name, **terms)
        while True:
            (latest,) = _mirrors(client, name)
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
            _order(client, "promote", name=name, again=True, **terms)
    except (KeyboardInterrupt, click.ClickException):
        _order(client, "promote", name=name, withdraw=True)
        if _mirrors(client, name)[0]["state"] == "promoted":
            click.echo(f"{name} is already promoted", err=True)
        raise
    _order(client, "promote", name=name, withdraw=True)
    if _mirrors(client, name)[0]["state"] == "promoted":
        return found
    why = printable("; ".join(found["obstacles"])) or "the last check has not finished"
    has_kinds = any(each["is_acceptable"] for each in obstacle_details(found))
    advice = (
        "accept an obstacle with --accept and the kind in its brackets" if has_kinds else "skip all checks with --now"
    )
    raise click.ClickException(f"{name} is not promoted after {wait:g} s: {why}. Run the command again, or {advice}")


def _topics(found: MirrorStatus) -> str:
    return format_count(len({row["topic"] for row in found["partitions"]}), "topic")


@click.command()
@click.argument("name")
@click.option("--yes", is_flag=True, help="Delete the mirror. Without --yes, only show what would be done.")
@brokers_option
def delete(name: str, yes: bool, brokers: BrokerList) -> None:
    """Stop and delete the mirror NAME. Its topics keep their records, and become ordinary ones."""
    with connect(brokers) as client:
        (found,) = _mirrors(client, name)
        opened = f"; {_topics(found)} {'now' if yes else 'then'} open to producers" if found["partitions"] else ""
        if not yes:
            return click.echo(f"would delete mirror {name}{opened}; add --yes to do it", err=True)
        schedules = MirroredSchedules(client)
        schedules.hold(found)
        _order(client, "delete", name=name)
        # A registry that has caught up stays equal to its source, so that another mirror can adopt it.
        _reserve_schema_ids(client, (row for row in found["partitions"] if row["lag_records"] != 0))
        click.echo(f"deleted mirror {name}{opened}", err=True)
        _note_paused_schedules(client, found)
        schedules.reconcile()
