"""The security findings of `nebula doctor`: the steps from an open cluster to a secured one."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from nebula.cli.doctor.findings import Finding
from nebula.cli.output import format_count
from nebula.errors.words import join_names

if TYPE_CHECKING:
    from nebula.broker.cluster_secret.report_types import SecurityReport

PAGE = "docs/security.md"
CLOSED = 3
"""The stage of a node that speaks only to those with the secret."""


def how_secured(reports: Mapping[str, SecurityReport]) -> Finding:
    """Describe the cluster's security in one sentence, with the next step.

    :param reports: the "security" report of each node that responded.
    """
    having = {name: each for name, each in reports.items() if each["stage"]}
    if not having:
        return _open(reports)
    bare = sorted(reports.keys() - having.keys())
    if bare:
        text = f"{join_names(bare)} {'has' if len(bare) == 1 else 'have'} no secret yet, so the cluster is not secured"
        return _warn(text, f"Restart {bare[0]} with --secret-file, and wait until it is ready.")
    unsecured = sorted({other for each in having.values() if each["stage"] < CLOSED for other in each["without"]})
    if unsecured:
        known = {each["secret"] for each in having.values()}
        if len(known) > 1:
            return _warn(
                "the nodes have different secrets, so the cluster is not secured",
                f"Give {join_names(unsecured)} the same secret file as the other nodes, and restart one "
                "node at a time.",
            )
        text = f"the cluster is not secured yet, because {join_names(unsecured)} may have no secret"
        return _warn(
            text, f"Start {unsecured[0]} with --secret-file, or remove it: nebula members remove {unsecured[0]}."
        )
    if any(each["stage"] < CLOSED for each in having.values()):
        return _warn("all nodes have the secret, and will start to require it in a few seconds", "Wait.")
    if any(each["accepts"] for each in having.values()):
        return _replaced(having)
    return _clients(having)


def _replaced(reports: Mapping[str, SecurityReport]) -> Finding:
    """Several secrets count."""
    waits = {name: why for each in reports.values() for name, why in each["waits"].items()}
    if not waits:
        text = "a manual secret rotation is in progress, and the old secret is still accepted"
        return _warn(text, "Finish the rotation, or run: nebula secret rotate --yes")
    text = (
        "a secret rotation is in progress, and the old secret is still accepted: "
        f"the nodes are waiting for {join_names(sorted(waits))}"
    )
    away = sorted(name for name, why in waits.items() if why and name not in reports)
    return _warn(text, f"Start {away[0]}, or remove it: nebula members remove {away[0]}." if away else "Wait.")


def _open(reports: Mapping[str, SecurityReport]) -> Finding:
    reached = sorted({each["reached_at"] for each in reports.values()} - {""})
    if reached:
        text = f"anyone who can reach {reached[0]} can read, change and delete all data (--insecure)"
        return _warn(text, f"To secure the cluster without downtime, see {PAGE}")
    if any(each["guarded"] for each in reports.values()):
        text = "clients must authenticate, but any user of this machine has full access through the inter-node port"
        return _warn(text, "Restart each node with --secret-file, one at a time.")
    return Finding("ok", "security", None, "not secured, but reachable only from this machine")


def _clients(reports: Mapping[str, SecurityReport]) -> Finding:
    """The nodes are secured. Are the clients?"""
    lax = sorted(name for name, each in reports.items() if not each["guarded"])
    if not lax:
        return Finding("ok", "security", None, "nodes and clients are secured")
    bare = sum(reports[name]["open_clients"] for name in lax)
    if bare:
        at = join_names(sorted({address for name in lax for address in reports[name]["from"]})[:3])
        text = (
            f"the nodes are secured, but {format_count(bare, 'client connection')} from {at} "
            f"{'is' if bare == 1 else 'are'} not"
        )
        return _warn(
            text,
            f"Configure TLS and credentials on these clients ({PAGE}), then restart the nodes with --auth on, "
            "one at a time.",
        )
    return _warn("the nodes are secured, but clients do not have to authenticate", f"Restart {lax[0]} with --auth on.")


def _warn(text: str, todo: str) -> Finding:
    return Finding("warn", "security", None, text, todo)
