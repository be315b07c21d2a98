"""Lets the cluster validate a plan, and carries it out."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import groupby
from typing import Any

from nebula.backup.cluster_access import ClusterAccess, is_transient, raise_first, send_concurrently
from nebula.broker.admin.node_plans import machines_by_node
from nebula.cli.apply.declaration import Mistake
from nebula.cli.apply.plan import ClusterChange, Step
from nebula.cli.terminal import TERMINAL
from nebula.client import Acl, AclFilter
from nebula.client.core.administration.admin import BROKER, GROUP, TOPIC
from nebula.cluster.placement import plan_replication
from nebula.errors import ClientError, NotAuthorised
from nebula.errors.words import format_count
from nebula.operations.nodes import list_nodes, racks
from nebula.operations.reassignment import WantedReplicas, current_replicas, start_moves

CONFIGURED = {
    Step.CONFIGURE_TOPICS_FIRST: TOPIC,
    Step.CONFIGURE_CLUSTER: BROKER,
    Step.CONFIGURE_TOPICS: TOPIC,
    Step.CONFIGURE_GROUPS: GROUP,
}
"""The type of resource whose configs a step changes."""


def in_steps(changes: Sequence[ClusterChange]) -> Iterator[tuple[Step, list[ClusterChange]]]:
    return ((step, list(some)) for step, some in groupby(changes, key=lambda change: change.step))


def validate_plan(cluster: ClusterAccess, changes: Sequence[ClusterChange], needs_permissions: bool) -> None:
    """Ask the cluster whether it would accept the changes of topics and configs.

    :param needs_permissions: whether a missing permission is an error. A user who only reads may still see a plan.
    :raises Mistake: it would refuse one.
    """
    steps = dict(in_steps(changes))
    for step, some in steps.items():
        if step is Step.CONFIGURE_GROUPS and Step.CONFIGURE_CLUSTER in steps:
            continue  # their bounds may change, so the planner has validated them
        if step is Step.CHANGE_REPLICATION:
            _plan_moves(cluster, some)
            continue
        refusals = _send(cluster, step, some, validate_only=True) or {}
        for change in some:
            refused = refusals.get(change.name)
            if refused is not None and (needs_permissions or not isinstance(refused, NotAuthorised)):
                raise refused if is_transient(refused) else Mistake(change.path, refused.text or refused.what)
    _check_partition_limit(cluster, [*steps.get(Step.CREATE_TOPICS, ()), *steps.get(Step.ADD_PARTITIONS, ())])


def _check_partition_limit(cluster: ClusterAccess, growing: Sequence[ClusterChange]) -> None:
    """The cluster validates each topic alone, so it does not notice that all of them together are too many."""
    if not growing:
        return
    client, configs = cluster.client, {}
    with suppress(NotAuthorised):
        configs = client.node_configs(next(node.id for node in client.nodes() if node.running))
    if "nebula.max.partitions" not in configs:
        return
    limit, default = (int(configs[name].value or 0) for name in ("nebula.max.partitions", "num.partitions"))
    counts = {topic.name: len(topic.partitions) for topic in client.describe_topics(internal=True, offsets=False)}
    for change in growing:
        counts[change.name] = change.value if change.step is Step.ADD_PARTITIONS else change.value.partitions or default
    if (total := sum(counts.values())) > limit:
        raise Mistake(("topics",), f"The cluster would have {total:,} partitions, but its max_partitions is {limit:,}")


def execute_step(cluster: ClusterAccess, step: Step, changes: Sequence[ClusterChange]) -> None:
    """Make the changes of one step. :raises ClientError: one has failed. Others of the step may have been made."""
    client = cluster.client
    if (refusals := _send(cluster, step, changes, validate_only=False)) is not None:
        raise_first(refusals)
    elif step is Step.CHANGE_REPLICATION:
        start_moves(client, _plan_moves(cluster, changes))
    elif step in (Step.ADD_DENYING_ACLS, Step.ADD_ALLOWING_ACLS):
        client.add_acls([change.value for change in changes])
    elif step is Step.ALTER_QUOTAS:
        send_concurrently(lambda change: client.alter_quota(dict(change.value[0]), change.value[1]), changes)
    elif step is Step.SET_PASSWORDS:
        send_concurrently(lambda change: client.set_password(change.name, change.value), changes)
    else:
        assert step in (Step.REMOVE_ALLOWING_ACLS, Step.REMOVE_DENYING_ACLS), step
        send_concurrently(lambda change: client.remove_acls(_exactly(change.value)), changes)


def _send(
    cluster: ClusterAccess, step: Step, changes: Sequence[ClusterChange], validate_only: bool
) -> Mapping[str, ClientError] | None:
    """Send a step whose API can also validate, and return the refusals by name. None for another step."""
    values: dict[str, Any] = {change.name: change.value for change in changes}
    if step is Step.CREATE_TOPICS:
        rows = {name: (each.partitions or -1, each.replicas or -1, each.configs) for name, each in values.items()}
        return cluster.create_topics(rows, validate_only)
    if step is Step.ADD_PARTITIONS:
        return cluster.add_partitions(values, validate_only)
    return cluster.alter_configs(CONFIGURED[step], values, validate_only) if step in CONFIGURED else None


def _exactly(acl: Acl) -> AclFilter:
    """The filter that matches this ACL and no other."""
    pattern = "prefix" if acl.prefix else "literal"
    return AclFilter(acl.principal, acl.operation, acl.kind, acl.name, pattern, acl.allow, acl.host)


def _plan_moves(cluster: ClusterAccess, changes: Sequence[ClusterChange]) -> WantedReplicas:
    """The reassignments that change replication factors. :raises Mistake: too few nodes are running."""
    client = cluster.client
    cluster_nodes, rack_of = list_nodes(client, TERMINAL), racks(client)
    usable = [each.id for each in cluster_nodes if each.accepts_replicas]
    for change in changes:
        if change.value > len(usable):
            raise Mistake(change.path, f"The cluster has only {format_count(len(usable), 'running node')} in service")
    factors = {change.name: change.value for change in changes}
    current = {tp: nodes for tp, nodes in current_replicas(client).items() if tp.topic in factors}
    moves = {
        tp: sorted(nodes, key=lambda node: node not in usable)[: factors[tp.topic]]
        for tp, nodes in current.items()
        if len(nodes) > factors[tp.topic]
    }
    for factor in set(factors.values()):
        some = {tp: nodes for tp, nodes in current.items() if factors[tp.topic] == factor}
        moves |= plan_replication(some, usable, factor, rack_of, machines_by_node(cluster_nodes))
    return moves
