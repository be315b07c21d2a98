"""`nebula login SECRET_FILE`: the administrator's way into a secured cluster, from any machine that has its secret."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from nebula.addresses import text_of
from nebula.cli import contexts
from nebula.cli.cluster import USUAL, brokers_option, trusted
from nebula.text_files import marked

if TYPE_CHECKING:
    import ssl

    from nebula.broker.trust.secret import Secret
    from nebula.errors import ClientError

PROBE_TIMEOUT_S = 5.0
"""Seconds in which a node says whose certificate it has."""


@click.command()
@click.argument("secret_file", type=click.Path(exists=True, dir_okay=False))
@brokers_option
def login(secret_file: str, brokers: list[tuple[str, int]]) -> None:
    """Save administrator credentials for a secured cluster.

    SECRET_FILE is the file that the nodes were given with --secret-file, or the file `secret` in the data directory of a node that
    generated its own. The password of `admin` and the CA certificate are saved in the context `admin`, which becomes the current
    context. If the nodes use certificates from another CA, set NEBULA_CA, and the context uses that CA instead.
    """
    from nebula.broker.trust.secret import read_secrets
    from nebula.model import StartRefused

    try:
        secrets = read_secrets(secret_file)
    except StartRefused as refused:
        raise click.ClickException(str(refused)) from refused
    secrets = _of_cluster(secrets, brokers)
    for what in _surprising(secrets[0].reveal().encode("ascii", "surrogateescape")):
        click.echo(f"{secret_file}: {what} of the secret; the nodes' secret files must match", err=True)
    given = os.environ.get("NEBULA_CA", "")
    ca = os.path.abspath(given) if given not in ("", "system") else given
    path = keep(secrets, tuple(map(text_of, brokers[:1] if brokers == USUAL else brokers)), ca)
    contexts.choose(contexts.ADMIN)
    click.echo(f"commands now use {path}", err=True)
    if problem := _connection_problem(secrets, brokers, given):
        click.echo(f"but connecting to the cluster with these credentials failed: {problem}", err=True)


def _connection_problem(secrets: tuple[Secret, ...], brokers: list[tuple[str, int]], ca: str) -> str:
    """Why the next command would fail; empty if it would not."""
    from nebula.errors import CertificateRefused

    try:
        refusal = _refusal(secrets, brokers, trusted())
    except click.UsageError as unusable:  # NEBULA_CA
        return unusable.message
    if isinstance(refusal, CertificateRefused) and not ca:
        return (
            f"{refusal.text}. The nodes' certificates were not derived from this secret. "
            "Use the cluster's own secret or, if another CA signs the certificates, set NEBULA_CA=FILE"
        )
    return str(refusal or "")


def _of_cluster(secrets: tuple[Secret, ...], brokers: list[tuple[str, int]]) -> tuple[Secret, ...]:
    """The secrets without the byte-order mark that an editor has added, if the cluster's own file has none. Only the cluster knows."""
    from nebula.broker.trust.secret import Secret

    text = secrets[0].reveal().encode("ascii", "surrogateescape")
    mark, _ = marked(text)
    plain = (Secret(text[len(mark) :]), *secrets[1:])
    return plain if mark and _fit(plain, brokers) else secrets


def _fit(secrets: tuple[Secret, ...], brokers: list[tuple[str, int]]) -> bool:
    """Whether a node presents a certificate signed by one of these secrets."""
    from nebula.errors import AuthenticationFailed

    refusal = _refusal(secrets, brokers)
    return refusal is None or isinstance(refusal, AuthenticationFailed)  # admin has another password by now


def _refusal(
    secrets: tuple[Secret, ...], brokers: list[tuple[str, int]], trust: ssl.SSLContext | None = None
) -> ClientError | None:
    """Why no node lets `admin` in with the password of these secrets; None if one does. `trust`: whom to trust instead of the cluster's
    own authority."""
    import ssl

    from nebula.broker.trust.client_trust import client_authorities
    from nebula.broker.trust.secret import admin_password
    from nebula.client import NebulaClient
    from nebula.errors import ClientError

    trust = trust or ssl.create_default_context(cadata=client_authorities(secrets).decode())
    password = admin_password(secrets[0])
    client = NebulaClient(
        brokers, ssl_context=trust, user="admin", password=password, timeout=PROBE_TIMEOUT_S, first_contact=0.0
    )
    try:
        with client:
            client.cluster_id()
    except ClientError as refusal:
        return refusal
    return None


def _surprising(secret: bytes) -> Iterator[str]:
    """Warn of characters that count as part of a secret although an editor or a shell may have added them."""
    if marked(secret)[0]:
        yield "the byte-order mark is treated as part"
    if secret[:1] == secret[-1:] and secret[:1] in b"\"'":
        yield "the quotes are treated as part"


def keep(secrets: tuple[Secret, ...], brokers: tuple[str, ...], ca: str = "") -> str:
    """Write the context `admin` for the cluster with these secrets; returns its path. `ca`: whom to trust instead of the cluster's own
    authority. :raises OSError: it cannot be written."""
    from nebula.broker.trust.client_trust import client_authorities
    from nebula.broker.trust.secret import admin_password

    authorities = os.path.join(contexts.folder(), f"{contexts.ADMIN}.pem")
    contexts.write(authorities, client_authorities(secrets).decode())
    password = os.path.join(contexts.folder(), f"{contexts.ADMIN}.password")
    contexts.write(password, admin_password(secrets[0]) + "\n")
    contexts.save(contexts.Context(contexts.ADMIN, brokers, ca or authorities, "admin", password))
    return os.path.join(contexts.folder(), f"{contexts.ADMIN}.toml")
