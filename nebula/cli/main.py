"""`nebula`: the entry point. Commands are imported when they run, so that `--help` stays quick."""

import sys

import click

from nebula.cli.command_groups import LazyGroup, complete_help
from nebula.cli.running import open_streams, run

COMMANDS = {
    "demo": ("nebula.cli.commands.demo:demo", "Start three nodes, kill the leader, verify that nothing is lost."),
    "dev": ("nebula.cli.commands.dev:dev", "Run a development broker in a single process."),
    "test": (
        "nebula.cli.commands.failure_tests:test",
        "Run a test command in any language while a broker injects faults.",
    ),
    "topic": (
        "nebula.cli.commands.topic:topic",
        "Create, list, change and delete topics; produce and consume records.",
    ),
    "group": ("nebula.cli.commands.groups:group", "Manage consumer groups and queues: lag, resets, pauses, limits."),
    "job": ("nebula.cli.commands.jobs:job", "List and steer a queue's jobs, retries and dead letters."),
    "schema": ("nebula.cli.commands.schemas:schema", "Register, check and list schemas."),
    "sql": ("nebula.cli.commands.sql:sql", "Query topics with SQL; export to Parquet or CSV."),
    "schedule": ("nebula.cli.commands.schedules:schedule", "Create, list and cancel scheduled records."),
    "txn": ("nebula.cli.commands.transactions:txn", "List and abort open transactions."),
    "doctor": ("nebula.cli.doctor.command:doctor", "Check the cluster's health, and suggest what to do."),
    "explain": ("nebula.cli.commands.explain:explain", "Explain the state of a topic, partition or group."),
    "leader": ("nebula.cli.commands.members:leader", "Show the controller, or a partition's leader."),
    "raft": ("nebula.cli.commands.raft:raft", "Show the role, term and commit offset of each Raft replica."),
    "log": ("nebula.cli.commands.logs:log", "Inspect the data files of a running or stopped node."),
    "bench": ("nebula.cli.commands.bench:bench", "Measure throughput and latency."),
    "node": ("nebula.cli.commands.node:node", "Run one node (the same as `twistd -n nebula`)."),
    "init": ("nebula.cli.commands.node:init", "Prepare the data directory of a new secured cluster's first node."),
    "members": ("nebula.cli.commands.members:members", "List, drain, balance and remove nodes."),
    "apply": ("nebula.cli.apply.command:apply", "Make topics, configs, users, ACLs and quotas match a file."),
    "upgrade": ("nebula.cli.commands.upgrade:upgrade", "Finalize a rolling upgrade, and enable the new features."),
    "backup": ("nebula.cli.commands.backup:backup", "Back up a running cluster, and restore it."),
    "mirror": (
        "nebula.cli.commands.mirror:mirror",
        "Follow a Kafka or Nebula cluster with the same offsets, and take over.",
    ),
    "tier": ("nebula.cli.commands.tier:tier", "Check, move and repair tiered storage."),
    "config": ("nebula.cli.commands.config:config", "List and explain node settings and topic configs."),
    "generate": ("nebula.cli.generate.command:generate", "Generate files for systemd, Prometheus and Grafana."),
    "storm": ("nebula.cli.commands.storm:storm", "Run a chaos test against a temporary four-node cluster."),
    "login": ("nebula.cli.commands.login:login", "Save administrator credentials for a secured cluster."),
    "user": ("nebula.cli.commands.users:user", "Add, list and remove users; change their passwords."),
    "acl": ("nebula.cli.commands.acl:acl", "Manage and test ACLs."),
    "quota": ("nebula.cli.commands.quotas:quota", "Manage quotas for users, client ids and IP addresses."),
    "token": ("nebula.cli.commands.tokens:token", "Manage the join tokens of a secured cluster."),
    "secret": ("nebula.cli.commands.secret:secret", "Rotate the secret of a secured cluster."),
    "context": ("nebula.cli.commands.context:context", "Manage named clusters, and select the current one."),
    "errors": ("nebula.cli.commands.errors:errors", "Explain the NEB error codes and their remedies."),
    "completion": ("nebula.cli.commands.completion:completion", "Print a shell completion script."),
    "version": ("nebula.cli.main:version", "Show the version, and whether the C extension is used."),
}
"""Name → where the command is, and its line in the help, which must be known without importing it."""
HEADINGS = {
    "demo": "Get started",
    "topic": "Records and groups",
    "doctor": "Check a cluster",
    "node": "Run a cluster",
    "login": "Security",
    "context": "Other",
}
"""The sections of the help, by their first commands."""
LISTED_ALIASES = {
    "produce": "Publish records to a topic (the same as `topic produce`).",
    "consume": "Print a topic's records (the same as `topic consume`).",
}

ALIASES = {
    "produce": "topic produce", "publish": "topic produce", "pub": "topic produce", "send": "topic produce",
    "consume": "topic consume", "sub": "topic consume", "tail": "topic consume", "cat": "topic consume",
    "topics": "topic list", "ls": "topic list", "list": "topic list", "groups": "group list", "lag": "group lag",
    "transactions": "txn list", "transaction": "txn", "schemas": "schema list", "schedules": "schedule status",
    "status": "doctor", "health": "doctor", "check": "doctor", "nodes": "members", "brokers": "members",
    "cluster": "members", "consumer": "group", "queue": "group", "queues": "group list", "acls": "acl list",
    "quotas": "quota list", "contexts": "context list", "users": "user list", "profile": "context", "start": "node",
    "server": "node", "error": "errors", "consumers": "group list", "cluster info": "members",
    "cluster describe": "members", "cluster status": "doctor", "cluster health": "doctor",
    "list topics": "topic list", "list groups": "group list", "list nodes": "members", "jobs": "job list",
}  # fmt: skip
"""Command names that users of other tools expect."""


@click.command()
def version() -> None:
    """Show the version, and whether the C extension is used."""
    from nebula import __version__, native

    click.echo(f"nebula, version {__version__}\nbatches are handled in {native.LANGUAGE}: {native.REASON}")


def _version(context: click.Context, _option: click.Parameter, asked: bool) -> None:
    if asked:
        context.invoke(version)
        context.exit()


@click.group(
    cls=LazyGroup,
    commands_at=COMMANDS,
    headings=HEADINGS,
    aliases=ALIASES,
    listed_aliases=LISTED_ALIASES,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
)
@click.option(
    "--version", is_flag=True, is_eager=True, expose_value=False, callback=_version, help="Show the version and exit."
)
def root() -> None:
    """Nebula: a distributed event-streaming server that speaks Apache Kafka's wire protocol."""


complete_help(root, "")


def main() -> None:
    open_streams()
    status = run(root, sys.argv[1:])
    if status and (exits := sys.modules.get("nebula.client.exits")):
        exits.forget_losses()  # the status 1 would replace one that names the cause
    sys.exit(status)
