"""The security findings of `nebula doctor`: the steps from an open cluster to a secured one."""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from nebula.cli.doctor.findings import Finding
from nebula.cli.output import format_count
from nebula.errors.words import join_names

if TYPE_CHECKING:
    from nebula.broker.security.cluster_secret.report_types import SecurityReport

MANUAL_PAGE = "docs/security.md"
SECRET_REQUIRED = 3
"""The stage of a node that accepts only peers with the secret."""


def security_finding(reports: Mapping[str, SecurityReport]) -> Finding:
    """Describe the cluster's security in one sentence, with the next step.

    :param reports: the "security" report of each node that responded.
    """
    with_secret = {name: each for name, each in reports.items() if each["stage"]}
    if not with_secret:
        return _unsecured_finding(reports)
    without_secret = sorted(reports.keys() - with_secret.keys())
    if without_secret:
        verb = "has" if len(without_secret) == 1 else "have"
        text = f"{join_names(without_secret)} {verb} no secret yet, so the cluster is not secured"
        return _warn(text, f"Restart {without_secret[0]} with --secret-file, and wait until it is ready.")
    unsecured = sorted(
        {other for each in with_secret.values() if each["stage"] < SECRET_REQUIRED for other in each["without"]}
    )
    if unsecured:
        secrets = {each["secret"] for each in with_secret.values()}
        if len(secrets) > 1:
            return _warn(
                "the nodes have different secrets, so the cluster is not secured",
                f"Give {join_names(unsecured)} the same secret file as the other nodes, and restart one "
                "node at a time.",
            )
        text = f"the cluster is not secured yet, because {join_names(unsecured)} may have no secret"
        return _warn(
            text, f"Start {unsecured[0]} with --secret-file, or remove it: nebula members remove {unsecured[0]}."
        )
    if any(each["stage"] < SECRET_REQUIRED for each in with_secret.values()):
        return _warn("all nodes have the secret, and will start to require it in a few seconds", "Wait.")
    if any(each["accepts"] for each in with_secret.values()):
        return _rotation_finding(with_secret)
    return _clients_finding(with_secret)


def _rotation_finding(reports: Mapping[str, SecurityReport]) -> Finding:
    """Describe a cluster that accepts several secrets."""
    waits = {name: why for each in reports.values() for name, why in each["waits"].items()}
    if not waits:
        text = "a manual secret rotation is in progress, and the old secret is still accepted"
        return _warn(text, "Finish the rotation, or run: nebula secret rotate --yes")
    text = (
        "a secret rotation is in progress, and the old secret is still accepted: "
        f"the nodes are waiting for {join_names(sorted(waits))}"
    )
    down = sorted(name for name, why in waits.items() if why and name not in reports)
    return _warn(text, f"Start {down[0]}, or remove it: nebula members remove {down[0]}." if down else "Wait.")


def _unsecured_finding(reports: Mapping[str, SecurityReport]) -> Finding:
    reached = sorted({each["reached_at"] for each in reports.values()} - {""})
    if reached:
        text = f"anyone who can reach {reached[0]} can read, change and delete all data (--insecure)"
        return _warn(text, f"To secure the cluster without downtime, see {MANUAL_PAGE}")
    if any(each["guarded"] for each in reports.values()):
        text = "clients must authenticate, but any user of this machine has full access through the inter-node port"
        return _warn(text, f"Give each node the same secret, and restart one at a time; see {MANUAL_PAGE}")
    return Finding("ok", "security", None, "not secured, but reachable only from this machine")


def _clients_finding(reports: Mapping[str, SecurityReport]) -> Finding:
    """Describe the authentication of clients, in a cluster whose nodes are secured."""
    without_auth = sorted(name for name, each in reports.items() if not each["guarded"])
    if not without_auth:
        return Finding("ok", "security", None, "nodes and clients are secured")
    open_connections = sum(reports[name]["open_clients"] for name in without_auth)
    if open_connections:
        known = sorted({address for name in without_auth for address in reports[name]["from"]})
        may_lack_some = len(known) >= 3 and open_connections > 3  # a node reports only some addresses too
        addresses = ("addresses such as " if may_lack_some else "") + join_names(known[:3])
        text = (
            f"the nodes are secured, but {format_count(open_connections, 'client connection')} from {addresses} "
            f"{'is' if open_connections == 1 else 'are'} not"
        )
        return _warn(
            text,
            f"Configure TLS and credentials on these clients ({MANUAL_PAGE}), then restart a node with --auth on.",
        )
    return _warn(
        "the nodes are secured, but clients do not have to authenticate", f"Restart {without_auth[0]} with --auth on."
    )


def _warn(text: str, todo: str) -> Finding:
    return Finding("warn", "security", None, text, todo)
