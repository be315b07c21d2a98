"""`nebula topic create|list|describe|alter|delete|trim|move|recreate|resend`."""

from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from nebula.cli import names
from nebula.cli.advice import advise
from nebula.cli.arguments import parse_configs, parse_node
from nebula.cli.celery_priorities import note_priority_topics
from nebula.cli.cluster import BrokerList, brokers_option, connect, parse_partition
from nebula.cli.commands.jobs import all_groups_option
from nebula.cli.commands.schedules import pending_counts
from nebula.cli.commands.tier import COLUMNS, tier_columns
from nebula.cli.health import node_names, note_missing_offsets, out_of_sync, with_reported_isr
from nebula.cli.output import format_count, output_option, printable, show, show_one
from nebula.cli.running import FAILED, UNHEALTHY
from nebula.cli.terminal import TERMINAL
from nebula.cluster.config_deletions import lowered_limits
from nebula.cluster.config_units import in_words
from nebula.cluster.configs import BadConfig, find_definition
from nebula.errors.client import ClientError, NotAuthorised, OffsetOutOfRange, TopicExists
from nebula.errors.words import format_duration
from nebula.model import TopicPartition
from nebula.operations import report_paths
from nebula.operations.core_calls import run_with_core
from nebula.operations.nodes import list_nodes
from nebula.operations.reports import fetch_report_rows
from nebula.operations.topic_changes import (
    has_records,
    plan_config_change,
    plan_more_partitions,
    retention_rule,
    retention_status,
)
from nebula.operations.topics import (
    cancel_moves,
    find_lost_partitions,
    move_topic,
    recreate_partitions,
)

if TYPE_CHECKING:
    from nebula.broker.admin.responses.topics import RetentionStatus, TopicRow
    from nebula.client import Config, NebulaClient, TopicInfo

CONFIG = click.option(
    "-c",
    "--config",
    "configs",
    multiple=True,
    metavar="NAME=VALUE",
    shell_complete=names.configs,
    help="Set a config; may be repeated.",
)
LIST_HEADINGS = {"last_record_s_ago": "last_record", "behind": "under-replicated", "records": "offsets"}
"""The columns of `topic list` whose heading is not their JSON key."""


@click.command()
@click.argument("name")
@click.option(
    "-p",
    "--partitions",
    type=click.IntRange(1, 10_000),
    help="Number of partitions (default: the cluster's default, normally 3).",
)
@click.option(
    "-r",
    "--replicas",
    "--replication-factor",
    "replicas",
    type=click.IntRange(1, 1000),
    help="Replication factor (default: up to 3).",
)
@CONFIG
@click.option("--if-not-exists", is_flag=True, help="Succeed if the topic exists, and leave it as it is.")
@brokers_option
def create(
    name: str,
    partitions: int | None,
    replicas: int | None,
    configs: tuple[str, ...],
    if_not_exists: bool,
    brokers: BrokerList,
) -> None:
    """Create the topic NAME."""
    with connect(brokers) as client:
        outcome = f"created {name}"
        try:
            client.create_topic(name, partitions or -1, replicas or -1, parse_configs(configs))
        except TopicExists:
            if not if_not_exists:
                raise
            outcome = f"{name} already exists, and was not changed"
        info, rule = client.describe_topic(name, offsets=False), ""
        with suppress(NotAuthorised):
            rule = retention_rule(name, client.topic_configs(name))
    first = info.partitions[0]
    click.echo(
        f"{outcome}: {format_count(len(info.partitions), 'partition')} on "
        f"{format_count(len(first.replicas), 'node')} each",
        err=True,
    )
    if rule:
        advise(rule)


@click.command("list")
@click.option("-a", "--all", "internal", is_flag=True, help="Include internal topics.")
@brokers_option
@output_option
def list_(internal: bool, brokers: BrokerList, output: str) -> None:
    """List the topics with their numbers of offsets, sizes, produce rates and the age of their newest record.

    Each record takes an offset, and so does the marker of a transaction or of a scheduled delivery.
    Replicas count as in sync by the rule of `nebula topic describe`.
    """
    with connect(brokers) as client:
        reports = _topic_reports(client)
        topics = client.describe_topics(internal=internal, offsets=False)
        unknown = [each.name for each in topics if reports.get(each.name, {}).get("records") is None]
        by_name = {each.name: each for each in (*topics, *(client.describe_topics(unknown) if unknown else ()))}
        if unhealthy := [each for name, each in by_name.items() if reports.get(name, {}).get("state", "ok") != "ok"]:
            by_name |= {each.name: each for each in with_reported_isr(client, unhealthy, node_names(client))}
        rows = [_topic_row(each, reports.get(name, {})) for name, each in by_name.items()]
    if output == "table":
        rows = [{LIST_HEADINGS.get(name, name): _display_value(row, name) for name in row} for row in rows]
    show(rows, output, "no topics yet; create one with `nebula topic create NAME`, or publish to it")


def _topic_reports(client: NebulaClient) -> dict[str, dict[str, Any]]:
    """The nodes' report on all topics, by name, with `ago`: the seconds since the last record.
    Empty if it is unavailable."""
    at = 0.0
    rows: list[TopicRow] = []
    with TERMINAL.leaving_out("the topics' sizes and last records"):
        at, rows = fetch_report_rows(client, report_paths.TOPICS + "?internal=1")
    return {
        row["topic"]: row | {"ago": None if (last := row.get("last_record")) is None else max(0.0, round(at - last, 1))}
        for row in rows
    }


def _display_value(row: Mapping[str, Any], name: str) -> Any:
    """A column's value for people."""
    return f"{format_duration(row[name])} ago" if name.endswith("_s_ago") and row[name] is not None else row[name]


def _topic_row(info: TopicInfo, report: Mapping[str, Any]) -> dict[str, Any]:
    """A topic's row. `report` is the nodes' report on it, which Kafka does not provide."""
    has_offsets = all(each.low >= 0 and each.high >= 0 for each in info.partitions)
    return {
        "topic": info.name,
        "partitions": len(info.partitions),
        "replicas": max(len(each.replicas) for each in info.partitions),
        "records": sum(each.high - each.low for each in info.partitions) if has_offsets else report.get("records"),
        "bytes": report.get("bytes"),
        "per_s": report.get("published_per_s"),
        "last_record_s_ago": report.get("ago"),
        "leaderless": sum(1 for each in info.partitions if each.leader < 0),
        "behind": sum(1 for each in info.partitions if out_of_sync(each)),
    }


@click.command()
@click.argument("name", shell_complete=names.topics)
@click.option(
    "-c", "--configs", "with_configs", is_flag=True, help="Show the effective configs instead of the partitions."
)
@brokers_option
@output_option
def describe(name: str, with_configs: bool, brokers: BrokerList, output: str) -> int:
    """Show the leader, term, replicas and offsets of each partition of NAME.
    Then say what will happen to its records. Exits with status 10 if a partition has no leader.

    A tiered topic also shows the first offset on the leader's disk, the end of the uploaded offsets,
    and the bytes in the bucket. These require permission to describe the cluster's configs.

    The record counts include the internal entries that record changes to a partition's replicas. A replica counts as in
    sync only if it has the committed records, as in the console. Kafka's tools show the ISR of the metadata, which also
    has running replicas that lag.
    """
    with connect(brokers) as client:
        if with_configs:
            rows = [
                {
                    "config": config.name,
                    "value": config.value,
                    **({"means": in_words(config.name, config.value)} if output == "table" else {}),
                    "set_here": not config.default,
                }
                for config in sorted(
                    client.topic_configs(name).values(), key=lambda config: (config.default, config.name)
                )
            ]
            show(rows, output)
            return 0
        name, only_partition = parse_partition(client, name)
        name_of = node_names(client)
        (info,) = with_reported_isr(client, [client.describe_topic(name)], name_of)
        configs = client.topic_configs(name)
        overrides = [f"{config.name}={config.value}" for config in configs.values() if not config.default]
        tiers, status = _tier_rows(client, info, configs), retention_status(client, name)
    nodes, count_column = (name_of, LIST_HEADINGS["records"]) if output == "table" else ({}, "records")
    show(
        [
            {
                "partition": each.partition,
                "leader": nodes.get(each.leader, each.leader) if each.leader >= 0 else None,
                "term": each.term,
                "replicas": [nodes.get(node, node) for node in each.replicas],
                "in_step": [nodes.get(node, node) for node in each.isr],
                "start": each.low if each.low >= 0 else None,
                "end": each.high if each.high >= 0 else None,
                count_column: each.high - each.low if min(each.low, each.high) >= 0 else None,
                **tiers.get(each.partition, {}),
            }
            for each in info.partitions
            if only_partition in (None, each.partition)
        ],
        output,
    )
    note_missing_offsets(name, (each for each in info.partitions if only_partition in (None, each.partition)))
    if overrides:
        click.echo(f"overridden for this topic: {', '.join(sorted(overrides))}", err=True)
    advise(status["text"] if status else retention_rule(name, configs))
    return UNHEALTHY if any(each.leader < 0 for each in info.partitions) else 0


def _tier_rows(
    client: NebulaClient, info: TopicInfo, configs: Mapping[str, Config]
) -> dict[int, dict[str, int | None]]:
    """`COLUMNS` for each partition of a tiered topic, with None for what is unknown. Empty for another topic."""
    if "remote.storage.enable" not in configs or configs["remote.storage.enable"].value != "true":
        return {}
    known = tier_columns(client, info.name, (each.leader for each in info.partitions))
    return {each.partition: known.get(each.partition, dict.fromkeys(COLUMNS)) for each in info.partitions}


@click.command()
@click.argument("name", shell_complete=names.topics)
@click.option("-p", "--partitions", type=click.IntRange(1), help="New number of partitions; it can only be increased.")
@CONFIG
@click.option("--unset", multiple=True, metavar="NAME", help="Reset a config to its default; may be repeated.")
@click.option("--yes", is_flag=True, help="Also make a change that deletes records, or moves keys.")
@brokers_option
def alter(
    name: str, partitions: int | None, configs: tuple[str, ...], unset: tuple[str, ...], yes: bool, brokers: BrokerList
) -> None:
    """Change the configs of the topic NAME, or add partitions.

    A change that deletes records, as a shorter retention or compaction does, needs --yes. So do more partitions if the
    records have keys. Without it, the command shows the effect, changes nothing, and exits with status 1.
    """
    changes: dict[str, str | None] = {**parse_configs(configs), **dict.fromkeys(unset)}
    if not changes and partitions is None:
        raise click.UsageError("nothing to change: give -c NAME=VALUE, --unset NAME or -p NUMBER")
    with connect(brokers) as client:
        change = plan_config_change(client, name, _configs_to_change(client, name, unset, bool(changes)), changes)
        count = len(client.describe_topic(name, offsets=False).partitions) if partitions else 0
        is_growing = partitions is not None and partitions > count
        is_at_risk = bool(change.warning or is_growing) and not yes and has_records(client, name)
        split = (
            plan_more_partitions(client, name, partitions, change.after, TERMINAL)
            if partitions and is_growing and is_at_risk
            else None
        )
        for warning in filter(None, (change.warning, split)):
            advise(f"warning: {warning}")
        if is_at_risk and (change.warning or split):
            raise click.ClickException(f"nothing was changed; add --yes to change {name}")
        if changes:
            client.alter_topic_configs(name, changes)
            if lowered_limits(change.before, change.after) and (status := retention_status(client, name)):
                _note_delay(status)
        if partitions == count:  # Kafka's protocol refuses the present count
            click.echo(f"{name} already has {format_count(count, 'partition')}", err=True)
            if not changes:
                return
        elif partitions is not None:
            client.add_partitions(name, partitions)
    click.echo(f"changed {name}", err=True)


def _note_delay(status: RetentionStatus) -> None:
    if status["delayed_by"] or status["other_groups"]:
        advice = "To delete those records at once, set nebula.retention.groups=false."
        advise(f"{status['text']} {advice}")


def _configs_to_change(client: NebulaClient, name: str, unset: Collection[str], is_needed: bool) -> dict[str, Config]:
    """A topic's configs. :raises UsageError: it has none of a name in `unset`, which Kafka's protocol would accept."""
    try:
        described = client.topic_configs(name)
    except NotAuthorised:  # adding partitions needs no permission to read the configs
        if is_needed:
            raise
        return {}
    try:
        for key in (key for key in unset if key not in described):
            find_definition(key)
    except BadConfig as error:
        raise click.UsageError(f"--unset: {error}") from None
    return described


@click.command()
@click.argument("name", shell_complete=names.topics)
@click.option("--yes", is_flag=True, help="Delete the data. Without --yes, only show what would be deleted.")
@brokers_option
def delete(name: str, yes: bool, brokers: BrokerList) -> None:
    """Permanently delete the topic NAME, with all its records and pending schedules."""
    from nebula.broker.admin.plans import plan_topic_deletion, run_plan

    with connect(brokers) as client:
        info = client.describe_topic(name)
        pending, not_uploaded = pending_counts(client, name), _count_not_uploaded(client, info)
        planner = partial(plan_topic_deletion, name, _known_configs(client, name))
        plan = run_with_core(client, partial(run_plan, planner, yes))
    if plan.warning:
        advise(f"warning: {plan.warning}")
    what = f"{name}: {format_count(len(info.partitions), 'partition')}, {plan.records.describe()}"
    for count in pending.values():
        what += f", {'its pending schedules' if count is None else format_count(count, 'pending schedule')}"
    advise(f"deleted {what}" if yes else f"would delete {what}; add --yes to do it", is_dry_run=not yes)
    if not_uploaded:
        click.echo(
            f"the bucket lacks at most {format_count(not_uploaded, 'record')}, which no restore from it has", err=True
        )


def _known_configs(client: NebulaClient, name: str) -> dict[str, str]:
    """A topic's configs. Empty if they cannot be read, which a deletion does not require."""
    with suppress(ClientError):
        return {key: each.value for key, each in client.topic_configs(name).items() if each.value is not None}
    return {}


def _count_not_uploaded(client: NebulaClient, info: TopicInfo) -> int:
    """The records of a tiered topic that are known to be only on the nodes' disks."""
    with suppress(ClientError):  # deleting a topic needs no permission to read its configs
        tiers = _tier_rows(client, info, client.topic_configs(info.name))
        ends = ((each, tiers.get(each.partition, {}).get("uploaded")) for each in info.partitions)
        return sum(max(0, each.high - max(each.low, end)) for each, end in ends if end is not None)
    return 0


@click.command("trim")
@click.argument("name", shell_complete=names.topics)
@click.argument("partition")
@click.argument("before", required=False)
@click.option("--yes", is_flag=True, help="Delete the data. Without --yes, only show what would be deleted.")
@brokers_option
@output_option
def trim(name: str, partition: str, before: str | None, yes: bool, brokers: BrokerList, output: str) -> None:
    """Permanently delete the records before the offset BEFORE in one PARTITION of NAME. `end` deletes all of them.

    `orders-0 1500` is the same as `orders 0 1500`.
    """
    from nebula.broker.admin.plans import plan_trim

    if before is None:
        name, _, number = name.rpartition("-")
        partition, before = number, partition
    if not partition.isdecimal() or not name:
        raise click.UsageError(f"{partition!r} is not a partition number", click.get_current_context())
    if not before.isdecimal() and before != "end":
        raise click.UsageError(f"{before!r} is neither an offset nor `end`", click.get_current_context())
    new_start = int(before) if before.isdecimal() else -1
    index = int(partition)
    with connect(brokers) as client:
        offsets = client.offsets(name)
        if index not in offsets:
            raise click.ClickException(
                f"{name} has {format_count(len(offsets), 'partition')}, numbered from 0, so partition {partition} "
                "does not exist"
            )
        low, high = offsets[index]
        if 0 <= high < new_start:
            raise OffsetOutOfRange(
                f"{name}-{index} ends at offset {high}, before {new_start}; use `end` to delete all its records",
                low=low,
                high=high,
            )
        new_start = high if new_start < 0 else new_start  # records that arrive from now on stay
        tp = TopicPartition(name, index)
        records = run_with_core(client, partial(plan_trim, tp, new_start, _known_configs(client, name))).describe()
        if not yes:
            advise(f"would delete {records} of {tp}; add --yes to do it", is_dry_run=True)
            return
        low = client.delete_records(name, index, new_start)
    click.echo(f"deleted {records} of {tp}", err=True)
    show_one({"topic": name, "partition": index, "start": low, "end": high}, output)


@click.command()
@click.argument("name", shell_complete=names.topics)
@click.argument("nodes", metavar="[NODE,NODE,...]", default="")
@click.option(
    "-r",
    "--replicas",
    "--replication-factor",
    "replicas",
    type=click.IntRange(1, 1000),
    help="Replication factor: the number of NODEs that each partition gets (default: all of them).",
)
@click.option("--cancel", is_flag=True, help="Cancel a move that is in progress.")
@brokers_option
def move(name: str, nodes: str, replicas: int | None, cancel: bool, brokers: BrokerList) -> None:
    """Reassign the replicas of NAME (a topic, or a partition such as orders-0) to these NODEs,
    and wait until they have moved.

    The first node is the preferred leader. For a whole topic, the list is rotated for each partition.
    You may interrupt the command and rerun it.
    """
    if bool(nodes) == cancel:
        raise click.UsageError("specify the nodes, or --cancel", click.get_current_context())
    with connect(brokers) as client:
        topic, partition = parse_partition(client, name)
        if cancel:
            count = cancel_moves(client, topic, partition)
            click.echo(f"cancelled the moves of {format_count(count, 'partition')}", err=True)
            return
        node_texts = [text.strip() for text in nodes.split(",")]
        cluster_nodes = list_nodes(client, TERMINAL)
        targets = [parse_node(text, cluster_nodes).id for text in node_texts]
        info = client.describe_topic(topic, offsets=False)
        if replicas is not None and replicas > len(targets):
            raise click.UsageError(
                f"a replication factor of {replicas} needs {replicas} nodes, but only {len(targets)} were given"
            )
        move_topic(client, info, partition, targets, replicas, TERMINAL)
    click.echo(f"{name} is on {', '.join(node_texts)}", err=True)


@click.command()
@click.argument("name", shell_complete=names.topics)
@click.option("--yes", is_flag=True, help="Recreate the partitions. Without --yes, only list them.")
@brokers_option
def recreate(name: str, yes: bool, brokers: BrokerList) -> int:
    """Recreate the partitions of NAME (a topic, or a partition such as orders-0) that have lost all their replicas,
    as empty partitions.

    Their nodes must be running with new disks. Offsets begin at 0 again, so consumer groups are reset to the beginning
    of these partitions. Other partitions of the topic are not affected. Exits with status 1 if a group
    could not be reset.
    """
    with connect(brokers) as client:
        topic, partition = parse_partition(client, name)
        lost = find_lost_partitions(client, topic, partition)
        if not lost:
            raise click.ClickException(
                f"no partition of {name} has lost all its replicas. "
                "If a node's disk is gone, start the node on a new disk first"
            )
        shown = ", ".join(f"{topic}-{number}" for number in lost)
        if not yes:
            advise(f"would recreate {shown} without records; add --yes to do it", is_dry_run=True)
            return 0
        return 0 if recreate_partitions(client, topic, lost, TERMINAL) else FAILED


@click.command()
@click.argument("topic", shell_complete=names.topics)
@click.option("--yes", is_flag=True, help="Republish the records. Without --yes, only show their destinations.")
@click.option(
    "--allow",
    metavar="TOPIC",
    multiple=True,
    help="Send letters to this topic even if their writers could not write it.",
)
@click.option(
    "--to",
    metavar="TOPIC",
    shell_complete=names.topics,
    help="Publish to this existing topic instead.",
)
@click.option(
    "-g",
    "--group",
    metavar="GROUP",
    shell_complete=names.groups,
    help="Resend only this group's letters.",
)
@all_groups_option
@brokers_option
def resend(
    topic: str,
    yes: bool,
    allow: tuple[str, ...],
    to: str | None,
    group: str | None,
    all_groups: bool,
    brokers: BrokerList,
) -> None:
    """Send the dead letters in TOPIC back, each to the group that has failed with it.

    A consumer that uses `dead_letters` moves failed records to a dead-letter topic, such as orders-dead for orders. Fix
    the cause of the failures first. The group TOPIC-resent tracks the progress, and `nebula doctor` shows how many
    letters remain.
    """
    with connect(brokers) as client:
        note_priority_topics(client, topic)
        done = client.resend_dead_letters(
            topic, dry_run=not yes, allow=allow or None, to=to, group=group, all_groups=all_groups
        )
    for where, count in sorted(done.topics.items()):
        click.echo(
            f"{format_count(count, 'record')} {'sent' if yes else 'would be sent'} back to {printable(where)}", err=True
        )
    if done.left:
        click.echo(
            f"{format_count(done.left, 'record')} of {topic} skipped: "
            "the dead.topic header is missing, or the original record of the job was "
            "deleted",
            err=True,
        )
    if not done.topics and not done.left:
        whose = "" if group is None else f" of the group {group!r}"
        click.echo(f"{topic} has no dead letters{whose} left to resend", err=True)
    elif done.topics and not yes:
        advise("nothing was changed; add --yes to resend them", is_dry_run=True)
