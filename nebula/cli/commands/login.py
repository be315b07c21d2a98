"""`nebula login SECRET_FILE`: derives the administrator's credentials from the cluster secret, and saves them."""

import codecs
import errno
import os
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from nebula.addresses import text_of
from nebula.cli import context_files
from nebula.cli.cluster import LOCAL_NODES, BrokerList, brokers_option, tls_context
from nebula.cli.commands.context import check_context_name
from nebula.text_files import BYTE_ORDER_MARKS

if TYPE_CHECKING:
    import ssl

    from nebula.broker.security.trust.secret import Secret
    from nebula.errors import ClientError

PROBE_TIMEOUT_S = 5.0
"""The timeout of a trial login."""
NOT_REPLACED = "no login has created this file, so nothing was saved. Move it, or choose another name with --context"


@click.command()
@click.argument("secret_file", type=click.Path(exists=True, dir_okay=False))
@click.option(
    "--context",
    "name",
    default=context_files.ADMIN,
    show_default=True,
    help="The name of the context, one for each cluster.",
)
@click.option("--no-switch", is_flag=True, help="Keep the current context. Commands reach this cluster with -b NAME.")
@brokers_option
def login(secret_file: str, name: str, no_switch: bool, brokers: BrokerList) -> None:
    """Save administrator credentials for a secured cluster.

    SECRET_FILE is the file that the nodes were given with --secret-file, or the file `secret` in the data directory of
    a node that generated its own. The password of `admin` and the CA certificate are saved in a context,
    which becomes the current context. If the nodes use certificates from another CA, set NEBULA_CA, and the context
    uses that CA instead. If a node refuses the credentials, nothing is saved.
    """
    from nebula.broker.security.trust.secret import read_secrets
    from nebula.model import StartRefused

    check_context_name(name)
    try:
        secrets = read_secrets(secret_file)
    except StartRefused as refused:
        raise click.ClickException(str(refused)) from refused
    secrets = _without_stray_bom(secrets, brokers)
    for what in _suspicious_characters(secrets[0].reveal().encode("ascii", "surrogateescape")):
        click.echo(f"{secret_file}: {what} of the secret; the nodes' secret files must match", err=True)
    ca_variable = os.environ.get("NEBULA_CA", "")
    ca = os.path.abspath(ca_variable) if ca_variable not in ("", "system") else ca_variable
    # If an earlier login has saved that file, the variable comes from the current context.
    logins = (each for each in context_files.names() if context_files.login_name(context_files.password_path(each)))
    if any(ca == os.path.abspath(context_files.authority_path(each)) and has_own_authority(each) for each in logins):
        ca = ""
    problem = _connection_problem(secrets, brokers, ca)
    addresses, before = tuple(map(text_of, brokers[:1] if brokers == LOCAL_NODES else brokers)), None
    with suppress(ValueError):
        before = context_files.load(name)
    current = context_files.current_name()
    if before is not None and not set(before.brokers) & set(addresses):
        ca = _keep_former(before, ca)
    path = save_login(secrets, addresses, ca, name)
    if no_switch and context_files.current_name() != name:
        click.echo(f"saved {path}; commands use it with -b {name}", err=True)
    else:
        context_files.choose(name)
        click.echo(f"commands now use {path}", err=True)
        if current not in (None, name):
            switch_back = f"To switch back, run `nebula context use {current}`"
            click.echo(f"that includes scripts without -b, which used the context {current}. {switch_back}", err=True)
    if problem:
        click.echo(f"but connecting to the cluster with these credentials failed: {problem}", err=True)


def _keep_former(former: context_files.Context, ca: str) -> str:
    """Keep another cluster's context under a new name. Return the path of the CA file `ca`, which may have moved."""
    password = context_files.password_path(former.name)
    if os.path.lexists(password) and context_files.login_name(password) is None:
        return ca  # `save_login` refuses to touch the user's file
    kept = context_files.set_aside(former.name) or former
    click.echo(f"the context for {', '.join(former.brokers)} is now {kept.name}", err=True)
    return (kept.ca or ca) if ca == former.ca else ca


def _connection_problem(secrets: tuple[Secret, ...], brokers: BrokerList, ca: str) -> str:
    """Return the reason why no node could be reached, or an empty string if one accepts the credentials.

    :raises click.ClickException: a node refuses them.
    """
    from nebula.client.core.connections.cluster import PERMANENT
    from nebula.errors import CertificateRefused, NoNodeAvailable

    trust = tls_context() if ca else None
    problem = _login_error(secrets, brokers, trust)
    # If the nodes fail in different ways, one of them may have refused.
    causes = (
        (_login_error(secrets, [each], trust) for each in brokers)
        if isinstance(problem, NoNodeAvailable)
        else [problem]
    )
    refusal = next((each for each in causes if isinstance(each, PERMANENT)), None)
    if isinstance(refusal, CertificateRefused) and not ca:
        raise click.ClickException(
            f"nothing was saved: {refusal.text}. The nodes' certificates were not derived from this secret. "
            "Use the cluster's own secret or, if another CA signs the certificates, set NEBULA_CA=FILE"
        )
    if refusal is not None:
        raise click.ClickException(f"nothing was saved: {refusal}")
    return str(problem or "")


def _without_stray_bom(secrets: tuple[Secret, ...], brokers: BrokerList) -> tuple[Secret, ...]:
    """Remove a byte-order mark that an editor has added, if the nodes' certificates show that their secret has none."""
    from nebula.broker.security.trust.secret import Secret

    text = secrets[0].reveal().encode("ascii", "surrogateescape")
    plain = (Secret(text.removeprefix(codecs.BOM_UTF8)), *secrets[1:])
    return plain if text.startswith(codecs.BOM_UTF8) and _matches_certificate(plain, brokers) else secrets


def _matches_certificate(secrets: tuple[Secret, ...], brokers: BrokerList) -> bool:
    """Whether a node presents a certificate signed by one of these secrets."""
    from nebula.errors import AuthenticationFailed

    refusal = _login_error(secrets, brokers)
    return refusal is None or isinstance(refusal, AuthenticationFailed)  # admin has another password by now


def _login_error(
    secrets: tuple[Secret, ...], brokers: BrokerList, trust: ssl.SSLContext | None = None
) -> ClientError | None:
    """Log in as `admin` with the password of these secrets. Return the error, or None after a success.

    :param trust: the TLS context to use instead of one that trusts the cluster's own CA.
    """
    import ssl

    from nebula.broker.security.trust.client_trust import client_authorities
    from nebula.broker.security.trust.secret import admin_password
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


def _suspicious_characters(secret: bytes) -> Iterator[str]:
    """Warn of characters that count as part of a secret although an editor or a shell may have added them."""
    if secret.startswith(BYTE_ORDER_MARKS):
        yield "the byte-order mark is treated as part"
    if secret[:1] == secret[-1:] and secret[:1] in b"\"'":
        yield "the quotes are treated as part"


def has_own_authority(name: str) -> bool:
    """Return whether a context's CA file has only certificates that are derived from cluster secrets."""
    from nebula.broker.security.trust.client_trust import are_client_authorities

    path = context_files.authority_path(name)
    with suppress(OSError), open(path, "rb") as file:
        return not os.path.islink(path) and are_client_authorities(file.read())
    return False


def save_login(
    secrets: tuple[Secret, ...], brokers: tuple[str, ...], ca: str = "", name: str = context_files.ADMIN
) -> str:
    """Write the context for the cluster with these secrets; returns its path.

    :param ca: the CA file to use instead of the cluster's own CA.
    :raises OSError: it cannot be written, or would replace a file of the user.
    """
    from nebula.broker.security.trust.client_trust import client_authorities
    from nebula.broker.security.trust.secret import admin_password

    authorities, password = context_files.authority_path(name), context_files.password_path(name)
    is_authority_foreign = os.path.lexists(authorities) and not has_own_authority(name)
    if is_authority_foreign and not ca:
        raise FileExistsError(errno.EEXIST, NOT_REPLACED, authorities)
    if os.path.lexists(password) and context_files.login_name(password) is None:
        raise FileExistsError(errno.EEXIST, NOT_REPLACED, password)
    if not is_authority_foreign:
        context_files.write(authorities, client_authorities(secrets).decode())
    context_files.write(password, admin_password(secrets[0]) + "\n")
    context_files.save(context_files.Context(name, brokers, ca or authorities, "admin", password))
    return os.path.join(context_files.folder(), f"{name}.toml")
