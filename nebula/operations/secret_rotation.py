"""Rotates the secret of a cluster, optionally without one node, which is then locked out.

The administrator's machine generates the new secret, because the password of `admin` is derived from it. That machine
keeps the secret until all nodes have it, so that a second run continues an interrupted rotation.
"""

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Protocol

from nebula.broker.security.trust.secret import Secret, generate_next_secret
from nebula.concurrency import map_concurrently
from nebula.errors.client import ClientError
from nebula.operations import report_paths
from nebula.operations.errors import OperationFailed
from nebula.operations.reports import REPORT_TIMEOUT_S, fetch_report

if TYPE_CHECKING:
    from nebula.broker.security.cluster_secret.report_types import SecurityReport
    from nebula.client import NebulaClient, Node

ROTATION_TIMEOUT_S = 40.0
"""How long to wait for the rotation. It takes a few seconds, unless a node is down."""
POLL_S, MAX_POLL_S = 0.3, 4.0
"""The initial and the maximum interval between progress checks. It grows while no node responds."""


class CredentialStore(Protocol):
    """The administrator's credentials, and the secret of an unfinished rotation."""

    def load_pending(self) -> Secret | None:
        """Return the secret of an interrupted rotation, if there is one."""

    def save_pending(self, secret: Secret) -> None:
        """Store the new secret, before any node gets it."""

    def add_next_password(self, secret: Secret) -> None:
        """Store the password that `admin` will have, beside the current one."""

    def finish(self, secret: Secret) -> None:
        """Keep only the credentials that belong to the new secret, and delete the stored secret."""


def rotate_secret(connect: Callable[[], NebulaClient], store: CredentialStore, expelled: int | None = None) -> None:
    """Rotate the cluster secret, and wait until all nodes have done so.

    :param connect: returns a new client. It is called repeatedly, because the credentials change during the rotation.
    :param expelled: the ID of a node that must not get the new secret.
    :raises OperationFailed: the rotation is not possible, or has not finished yet.
    """
    with connect() as client:
        secret = _start(client, store, expelled)
    _wait(connect, secret, expelled)
    with connect():  # proves that one of the stored passwords works, before the other is deleted
        store.finish(secret)


def _start(client: NebulaClient, store: CredentialStore, expelled: int | None) -> Secret:
    """Choose the new secret, and send it to one node, which distributes it."""
    reports = _security_reports(client, expelled, REPORT_TIMEOUT_S) or _security_reports(client, expelled, timeout=None)
    if not reports:
        raise OperationFailed("no node that could start the rotation responds")
    valid, pending = _valid_secrets(reports), store.load_pending()
    # After an expulsion has finished, the node may have joined again, and got that secret.
    if pending is not None and pending.name in valid and (len(valid) > 1 or not expelled):
        secret = pending
    else:
        secret = generate_next_secret(report["number"] for report in reports.values())
    store.save_pending(secret)
    if secret is not pending and any(report["first_login"] for report in reports.values()):
        store.add_next_password(secret)
    _request_rotation(client, secret, expelled, reports)
    return secret


def _wait(connect: Callable[[], NebulaClient], secret: Secret, expelled: int | None) -> None:
    """Wait until all nodes accept only `secret`. Repeat the request if its node has failed before distributing it."""
    deadline, pause, awaited = time.monotonic() + ROTATION_TIMEOUT_S, POLL_S, ""
    while time.monotonic() < deadline:
        time.sleep(pause)
        try:
            with connect() as client:
                reports = _security_reports(client, expelled, REPORT_TIMEOUT_S)
                waits = {node: reason for report in reports.values() for node, reason in report["waits"].items()}
                if not waits and _valid_secrets(reports) == {secret.name}:
                    return
                if reports and secret.name not in _valid_secrets(reports):
                    _check_no_other_rotation(secret, reports)
                    _request_rotation(client, secret, expelled, reports)
            awaited = ", ".join(f"{node} ({reason})" if reason else node for node, reason in sorted(waits.items()))
            pause = POLL_S
        except ClientError as error:  # the password may be changing just now, and repeated failures cause a lockout
            awaited, pause = f"a response ({error})", min(2 * pause, MAX_POLL_S)
    raise OperationFailed(
        f"the old secret may still be accepted: this command is waiting for {awaited or 'a response'}. "
        "The nodes continue the rotation by themselves. Rerun the command to see their progress"
    )


def _check_no_other_rotation(secret: Secret, reports: Mapping[int, SecurityReport]) -> None:
    if max(report["number"] for report in reports.values()) >= secret.number:
        raise OperationFailed(
            "another secret rotation is in progress. When it has finished, run `nebula login` with a node's secret file"
        )


def _request_rotation(
    client: NebulaClient, secret: Secret, expelled: int | None, reports: Mapping[int, SecurityReport]
) -> None:
    client.order(next(iter(reports)), f"rotate/{expelled or ''}", secret.reveal())


def _security_reports(client: NebulaClient, expelled: int | None, timeout: float | None) -> dict[int, SecurityReport]:
    """Return the security report of each node that responds and is not being expelled."""

    def fetch(node: Node) -> SecurityReport | None:
        with suppress(ClientError):
            return fetch_report(client, report_paths.SECURITY, node.id, timeout)
        return None

    nodes = [node for node in client.nodes() if node.id != expelled]
    return {node.id: report for node, report in zip(nodes, map_concurrently(fetch, nodes), strict=True) if report}


def _valid_secrets(reports: Mapping[int, SecurityReport]) -> set[str | None]:
    """Return the names of the secrets that any node uses or accepts."""
    return {name for report in reports.values() for name in (report["secret"], *report["accepts"])}
