"""`nebula doctor --bundle`: a ZIP archive of the reports that a bug report needs.

A bundle has only the reports that this module names. None of them has credentials, or the keys, values or headers of
records. Before adding one, check that for each of its fields. A part that cannot be read is named in the manifest,
because a bundle is needed most when the cluster is broken.

- manifest.json: the command's versions and platform, and why any part is missing.
- doctor.json: the result of every check.
- nodes.json, levels.json: each node's versions, settings, memory and disk, and the state of an upgrade.
- node-ID.json: that node's readiness, and its own view of the cluster.
- topics.json, configs.json, partitions.json: the topics, their configs, and the Raft state of each replica.
- events.json: the elections, rebalances and other events of the last ten minutes.
- Other files: the status of groups, transactions, schedules, tiered storage, mirrors and backups.
"""

import json
import os
import platform
import re
import time
import zipfile
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from importlib import metadata
from typing import TYPE_CHECKING, Any

import click

from nebula import __version__, native
from nebula.backup.cluster_access import ClusterAccess
from nebula.cli.cluster import BrokerList, connect
from nebula.client.core.administration.admin import TOPIC
from nebula.concurrency import map_concurrently
from nebula.errors import ClientError, UnsupportedByBroker
from nebula.operations.report_paths import ReportPath
from nebula.operations.reports import fetch_report, fetch_report_rows

if TYPE_CHECKING:
    from nebula.client import NebulaClient

REDACTED = "(redacted)"
SECRET_SETTING = re.compile(r"join|.*(password|secret|token|keys)(?!.*_file$).*")
"""The settings whose values may be secret. Those that only name a file are not."""
CREDENTIALS = re.compile(
    r"(?<=://)[^/\s]+(?=@)|(?<=[?&:])(?:[\w-]*(?:pass|secret|token|sig|credential)[\w-]*)=[^&:\s]+", re.I
)
"""The credentials in a URL, or in an endpoint string."""
EVENTS_S = 600
"""The period of the events, which is the longest that a node reports at once."""
SECURITY_FIELDS = ("stage", "number", "without", "guarded", "open_clients")
"""The fields of the report "security" that are kept. The others identify secrets and join tokens."""
LIBRARIES = ("twisted", "cryptography", "pyOpenSSL", "click")
NODE_TIMEOUT_S = 5.0


def default_name() -> str:
    return time.strftime("nebula-bundle-%Y%m%dT%H%M%SZ.zip", time.gmtime())


def check_new(path: str) -> None:
    """:raises click.ClickException: the file exists."""
    if os.path.lexists(path):
        raise click.ClickException(f"{path} exists, and is not overwritten. Choose another name")


def write_bundle(path: str, brokers: BrokerList, findings: Sequence[Mapping[str, Any]] | ClientError) -> None:
    """Write a bundle with the findings of `nebula doctor`, or with the error that has prevented them."""
    parts: dict[str, Any] = {"doctor": findings}
    try:
        with connect(brokers) as client:
            readers = _readers(client)
            parts |= zip(readers, map_concurrently(_outcome, list(readers.values())), strict=True)
    except ClientError as error:
        parts["cluster"] = error
    missing = {name: str(part) for name, part in parts.items() if isinstance(part, ClientError)}
    files = {"manifest": _manifest(missing)} | {name: part for name, part in parts.items() if name not in missing}
    with (
        open(path, "xb", opener=partial(os.open, mode=0o600)) as file,
        zipfile.ZipFile(file, "w") as archive,
    ):
        for name, content in files.items():
            text = json.dumps(_without_credentials(content), indent=1)
            archive.writestr(f"{name}.json", text + "\n", zipfile.ZIP_DEFLATED)
    click.echo(f"wrote {path}. It has names and addresses, but no secrets, records or logs of the nodes", err=True)
    if missing:
        click.echo(f"left out, for the reasons in manifest.json: {', '.join(missing)}", err=True)


def _manifest(missing: Mapping[str, str]) -> dict[str, Any]:
    return {
        "created": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "command": {
            "version": __version__,
            "extension": f"{native.LANGUAGE}: {native.REASON}",
            "python": platform.python_version(),
            "platform": platform.platform(),
            "libraries": {name: metadata.version(name) for name in LIBRARIES},
        },
        "missing": missing,
    }


def _readers(client: NebulaClient) -> dict[str, Callable[[], Any]]:
    """The function that reads each part, by the name of its file."""
    readers: dict[str, Callable[[], Any]] = {
        "nodes": lambda: _without_secret_settings(_report(client, "nodes")),
        "configs": partial(_configs, client),
        "events": partial(_events, client),
        "topics": partial(_whole_list, client, "topics?internal=1"),
        "partitions": partial(_whole_list, client, "raft?internal=1"),
        **{name: partial(_whole_list, client, name) for name in ("groups", "transactions", "schedules", "tiers")},
        **{name: partial(_report, client, name) for name in ("levels", "mirrors", "backups")},
    }
    for node in client.nodes():  # nodes disagree when the network is at fault
        readers[f"node-{node.id}"] = partial(_node_view, client, node.id)
    return readers


def _outcome(read: Callable[[], Any]) -> Any:
    try:
        return read()
    except ClientError as error:
        return error


def _report(client: NebulaClient, path: str, node: int | None = None) -> Any:
    report = fetch_report(client, ReportPath[Any](path), node, None if node is None else NODE_TIMEOUT_S)
    if report is None:
        raise UnsupportedByBroker("the broker has no reports")
    return report


def _whole_list(client: NebulaClient, path: str) -> dict[str, Any]:
    """A report with the rows of all its pages."""
    report: dict[str, Any] = _report(client, path)
    if len(report.get("rows", ())) < report.get("found", 0):
        report["rows"] = fetch_report_rows(client, ReportPath[Any](path))[1]
    return report


def _node_view(client: NebulaClient, node: int) -> dict[str, Any]:
    view = {path: _report(client, path, node) for path in ("ready", "security")}
    view["security"] = {key: view["security"].get(key) for key in SECURITY_FIELDS}
    cluster = _outcome(partial(_report, client, "cluster", node))  # a node that is not ready may refuse it
    return view | {"cluster": {"error": str(cluster)} if isinstance(cluster, ClientError) else cluster}


def _configs(client: NebulaClient) -> dict[str, Any]:
    """The configs of the cluster and of the topics that differ from the built-in defaults."""
    cluster = ClusterAccess(client)
    topics = cluster.changed_configs(TOPIC, client.topics(internal=True))
    values = {name: {key: config.value for key, config in configs.items()} for name, configs in topics.items()}
    return {"cluster": cluster.defaults(), "topics": values}


def _events(client: NebulaClient) -> dict[str, Any]:
    history = _report(client, f"history?at=-{EVENTS_S}&seconds={EVENTS_S}")
    return {"events": history["events"], "gaps": history["gaps"]}


def _without_secret_settings(report: Mapping[str, Any]) -> dict[str, Any]:
    def shown(name: str, value: str | None) -> str | None:
        return REDACTED if value and SECRET_SETTING.fullmatch(name) else value

    nodes = [
        node | {"settings": node["settings"] and {key: shown(key, value) for key, value in node["settings"].items()}}
        for node in report["nodes"]
    ]
    differ = [
        row | {"values": {node: shown(row["setting"], value) for node, value in row["values"].items()}}
        for row in report["differ"]
    ]
    return {"nodes": nodes, "differ": differ}


def _without_credentials(value: Any) -> Any:
    """A JSON value without the credentials that its texts have in URLs and endpoint strings."""
    if isinstance(value, str):
        return CREDENTIALS.sub(REDACTED, value)
    if isinstance(value, Mapping):
        return {key: _without_credentials(each) for key, each in value.items()}
    return [_without_credentials(each) for each in value] if isinstance(value, list | tuple) else value
