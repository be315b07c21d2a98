"""`nebula`: the entry point. Commands are imported when they run, so that `--help` stays quick."""

from __future__ import annotations

import sys

import click

from nebula.cli.command_groups import LazyGroup
from nebula.cli.examples import with_examples
from nebula.cli.running import open_streams, run

COMMANDS = {
    "demo": ("nebula.cli.demo:demo", "Run three real nodes, kill -9 the leader, check that nothing is lost."),
    "storm": ("nebula.cli.storm:storm", "Break four new nodes in many ways, and check that nothing is lost."),
    "dev": ("nebula.cli.dev:dev", "Run a broker for coding, in this one process."),
    "node": ("nebula.cli.node:node", "Run one node (what `twistd -n nebula` does)."),
    "topic": ("nebula.cli.topic:topic", "Create, list, change and delete topics; produce and consume records."),
    "group": ("nebula.cli.groups:group", "List, describe, reset and delete consumer groups; show their lag."),
    "sql": ("nebula.cli.sql:sql", "Ask topics in SQL; write the answer as Parquet or CSV."),
    "schema": ("nebula.cli.schemas:schema", "Register, check and list the schemas of records."),
    "txn": ("nebula.cli.transactions:txn", "List open transactions, and abort those that hold readers up."),
    "backup": ("nebula.cli.backup:backup", "Copy a running cluster, and put it back."),
    "acl": ("nebula.cli.acl:acl", "Say who may do what, and check it."),
    "quota": ("nebula.cli.quotas:quota", "Limit how much users, client ids and addresses may do."),
    "bench": ("nebula.cli.bench:bench", "Measure publishing, consuming and latency."),
    "members": ("nebula.cli.members:members", "List the nodes, and whether they can be reached."),
    "leader": ("nebula.cli.members:leader", "Show which node leads the cluster, or a partition."),
    "raft": ("nebula.cli.raft:raft", "Show role, term and commit of every Raft group, node by node."),
    "doctor": ("nebula.cli.doctor:doctor", "Check the cluster; say what is wrong and what to do."),
    "upgrade": ("nebula.cli.upgrade:upgrade", "Finish an upgrade: let the nodes use all that their release can do."),
    "explain": ("nebula.cli.explain:explain", "Describe the state of a partition or group in sentences."),
    "log": ("nebula.cli.logs:log", "Read the files of a node, running or stopped."),
    "user": ("nebula.cli.users:user", "Add, list and remove users; change their passwords."),
    "secret": ("nebula.cli.secret:secret", "Replace the secret of a secured cluster."),
    "token": ("nebula.cli.tokens:token", "Let new nodes join a secured cluster."),
    "context": ("nebula.cli.context:context", "Give clusters names, and choose the one that commands use."),
    "login": ("nebula.cli.login:login", "Reach a secured cluster as its administrator."),
    "errors": ("nebula.cli.errors:errors", "Explain the error codes NEB-..., and what to do."),
    "config": ("nebula.cli.config:config", "List and explain the settings of nodes and topics."),
    "generate": ("nebula.cli.generate.command:generate", "Write files for systemd, Prometheus and Grafana."),
    "completion": ("nebula.cli.completion:completion", "Print a script that completes commands in your shell."),
}
"""Name → where the command is, and its line in the help, which must be known without importing it."""


ALIASES = {
    "produce": "topic produce", "publish": "topic produce", "pub": "topic produce", "send": "topic produce",
    "consume": "topic consume", "sub": "topic consume", "tail": "topic consume", "cat": "topic consume",
    "topics": "topic list", "ls": "topic list", "list": "topic list", "groups": "group list", "lag": "group lag",
    "transactions": "txn list", "transaction": "txn", "schemas": "schema list",
    "status": "doctor", "health": "doctor", "check": "doctor", "nodes": "members", "brokers": "members",
    "contexts": "context list", "users": "user list", "profile": "context", "start": "node", "server": "node", "error": "errors",
}  # fmt: skip
"""Words that people who know other tools begin with."""


def _version(context: click.Context, _option: click.Parameter, asked: bool) -> None:
    """Print the version, and whether the C extension is used."""
    if asked:
        from nebula import __version__, native

        click.echo(f"nebula, version {__version__}\nbatches are handled in {native.LANGUAGE}: {native.REASON}")
        context.exit()


@click.group(
    cls=LazyGroup,
    commands_at=COMMANDS,
    aliases=ALIASES,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
)
@click.option(
    "--version", is_flag=True, is_eager=True, expose_value=False, callback=_version, help="Show the version, and exit."
)
def root() -> None:
    """Nebula: a distributed event-streaming server that speaks Apache Kafka's wire protocol."""


with_examples(root, "")


def main() -> None:
    open_streams()
    sys.exit(run(root, sys.argv[1:]))
