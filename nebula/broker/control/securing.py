"""Determines whether a starting node belongs to a secured cluster, and its cluster secret.

On loopback, a cluster is open unless it is given a secret or `--auth on`. On other addresses, a node needs a secret
unless it is explicitly configured as open; otherwise anyone who reaches its ports could read, change and erase
everything. A node that founds a cluster alone generates the secret.

An empty directory may be a replaced disk, a missing volume or another working directory. So a node founds a secured
cluster alone only in a directory that `nebula init` has prepared.
"""

import json
import os
import re
import secrets
import socket
import ssl
from collections.abc import Mapping
from datetime import UTC, datetime
from shlex import quote
from struct import Struct

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256

from nebula.addresses import is_loopback, text_of
from nebula.broker.control.identity import Identity
from nebula.broker.security.trust.authority import host_name
from nebula.broker.security.trust.secret import Secret, read_secrets, write_secrets
from nebula.broker.security.trust.token import KIND, JoinToken, NoToken
from nebula.broker.settings import NodeSettings
from nebula.model import NebulaError, NodeName, StartRefused
from nebula.ports import Ports
from nebula.storage.layout import NodeLayout
from nebula.text_files import UnclearText, decode_text

OWN = "secret"
"""The file in the data directory with the secret that a node has made."""
CLAIM = "join-claim"
"""The file with the random value by which the cluster recognizes a node that repeats its join, as after a crash."""
INTERFACE = re.compile(r"interface=((?:\\:|[^:\s])*)")


def beyond_loopback(settings: NodeSettings) -> str:
    """An address on which other machines may reach this node's records; empty if its settings name none.

    An endpoint can get its address in other ways, so `Listeners` also checks the addresses that are bound.
    """
    http = settings.listen_http if settings.insecure else ""
    named = " ".join((*settings.listen_clients, settings.listen_raft, settings.listen_gossip, http))
    hosts = [settings.host, *(found.replace("\\:", ":") for found in INTERFACE.findall(named))]
    return next((host or "0.0.0.0" for host in hosts if not is_loopback(host)), "")


def open_to(settings: NodeSettings, identity: Identity) -> str:
    """The address on which the node is reachable from other machines without security; empty if there is none."""
    return "" if identity.secured else beyond_loopback(settings)


def secret_path(settings: NodeSettings) -> str:
    """Where this node's secret is; empty if it has none."""
    own = os.path.join(settings.data_dir, OWN)
    return settings.secret_file or (own if os.path.exists(own) else "")


def find_secrets(settings: NodeSettings, identity: Identity) -> tuple[Secret, ...]:
    """The secrets of the node's cluster; none if that is open. A new cluster of one node is given one.

    :raises StartRefused: the node would be open to others by surprise, or cannot reach its cluster.
    """
    check_secret_settings(settings)
    if settings.join:
        _join(settings, identity)
    path, public = secret_path(settings), beyond_loopback(settings)
    if path:
        return read_secrets(path)
    if identity.secured:
        raise StartRefused(
            f"NEB-1209 {settings.data_dir} belongs to a secured cluster, but the node was given no secret.\n"
            "Add --secret-file with the "
            "same secret as the other nodes."
        )
    if settings.insecure or not (public or (settings.auth == "on" and not identity.cluster)):
        return ()
    if identity.cluster:
        raise StartRefused(
            f"NEB-1209 the cluster is not secured, so anyone who reaches this node on {public} could read "
            "and delete all "
            "records.\nSecure the cluster (see docs/security.md), or add --insecure if you trust that network."
        )
    if settings.peers:
        who = f"anyone who reaches it on {public}" if public else "despite --auth on, any user of this machine"
        raise StartRefused(
            f"NEB-1209 the node has no secret, so {who} could read and delete all records.\n"
            "To join a cluster, add --join with a token (run `nebula token create` on one of its nodes). "
            "For a new cluster, add --secret-file to all nodes (openssl rand -hex 32 > secret; chmod 600 secret). "
            f"Or add --insecure if you trust {'that network' if public else 'them'}."
        )
    if why := why_not_to_found(settings, public):
        raise StartRefused(f"NEB-1209 {settings.node} does not found a cluster: {why}.")
    return (_generate(os.path.join(settings.data_dir, OWN)),)


def why_not_to_found(settings: NodeSettings, public: str) -> str:
    """Why an empty node without peers must not found a secured cluster, with the remedy; empty if it may.

    :param public: an address on which other machines reach it. Without one, it needs no `nebula init` if the working
        directory cannot be the wrong one: the data directory does not depend on it, or a file was found in it.
    """
    files = filter(None, (settings.secret_file, settings.admin_password_file))
    is_in_place = os.path.isabs(settings.data_dir) or not all(map(os.path.isabs, files))
    if (is_in_place and not public) or os.path.exists(NodeLayout(settings.data_dir).new_cluster):
        return ""
    directory = os.path.abspath(settings.data_dir)
    return (
        f"{directory} has no data, and the node has no --peers.\n"
        f"For a new cluster, run `nebula init {quote(directory)}`, and start the node again. Otherwise correct "
        "--data-dir or the working directory, or after the loss of a disk, add --peers with --join or --secret-file"
    )


def takes_local_plaintext(settings: NodeSettings) -> bool:
    """Whether clients that must authenticate may do so without TLS: the node is on loopback, and has generated or
    fetched its secret, so nobody has asked for TLS."""
    has_own_secret = not settings.secret_file or (settings.worker > 1 and "secret_file" not in settings.given)
    return has_own_secret and not beyond_loopback(settings)


def check_secret_settings(settings: NodeSettings) -> None:
    """:raises StartRefused: the settings for the secret contradict each other."""
    if settings.join and (settings.secret_file or settings.insecure):
        raise StartRefused(
            "NEB-1209 --join obtains the secret from the cluster.\n"
            "Rerun the command without --secret-file and --insecure."
        )
    path = secret_path(settings)
    if path and settings.insecure:
        raise StartRefused(
            f"NEB-1209 this node's cluster is secured by {path}, and --insecure would remove that protection.\n"
            "Rerun the command without "
            "--insecure."
        )


def join_token(text: str) -> JoinToken:
    """The token in the setting `join`, or in the file that it names. :raises StartRefused: it is invalid."""
    try:
        return JoinToken.parse(_token_text(text))
    except (NoToken, OSError, UnclearText) as wrong:
        # A mistyped token is taken for a path, which must not be printed.
        why = f"it is neither a token nor a readable file ({wrong.strerror})" if isinstance(wrong, OSError) else wrong
        raise StartRefused(f"NEB-1209 --join: invalid token: {why}.\nCreate one with `nebula token create`.") from wrong


def _join(settings: NodeSettings, identity: Identity) -> None:
    """Get the secret with the token, unless that was done at an earlier start.

    :raises StartRefused: no peer gives it, and the node has none.
    """
    own, claim_path = (os.path.join(settings.data_dir, name) for name in (OWN, CLAIM))
    if os.path.exists(own) and not settings.join.startswith(KIND) and not os.path.exists(settings.join):
        return  # the token's file may be deleted once it is used
    token = join_token(settings.join)
    if token.id == identity.token:
        return
    claim = read_secrets(claim_path)[0] if os.path.exists(claim_path) else _generate(claim_path)
    try:
        write_secrets(own, ask(token, settings.node, settings.peers, claim.reveal()))
    except NotJoined as refused:
        if os.path.exists(own):
            return  # an old token on its command line keeps no member from starting
        raise StartRefused(
            f"NEB-1209 {settings.node} could not join: {refused}.\n"
            "Check that one of these nodes is running, and that the token is unused and less "
            "than an hour old; `nebula token create` creates a new one. "
            "If the cluster uses --listen-raft with another port, use --secret-file instead."
        ) from refused
    identity.token = token.id
    identity.save()
    os.remove(claim_path)


def _token_text(text: str) -> str:
    """The token itself, or the content of the file that it names.

    :raises OSError: no such file.
    :raises UnclearText: it is not text.
    """
    if text.startswith(KIND):
        return text
    with open(text, "rb") as file:
        return decode_text(file.read(4000))


def _generate(path: str) -> Secret:
    """Write a new secret to a file that only this node's user can read."""
    secret = Secret(secrets.token_hex(32).encode())
    write_secrets(path, [secret])
    return secret


# Joining: before it starts, a new node exchanges a token for the cluster secret at the peer port of one of its
# `--peers`. It sends the token only over TLS, to a node whose certificate is signed by the authority that the token
# names. So no one else sees the token, and no secret is accepted from an unauthenticated server.

STEP_TIMEOUT_S = 5.0
"""Seconds for each step with one peer."""
MAX_RESPONSE_BYTES = 64 << 10
"""The maximum size of the join response, which holds a few secrets."""
_LENGTH = Struct(">I")


class NotJoined(NebulaError):
    """This peer gives no secret."""


def ask(token: JoinToken, me: NodeName, peers: Mapping[NodeName, tuple[str, int]], claim: str) -> tuple[Secret, ...]:
    """Fetch the cluster's secrets from the first peer that provides them. Blocks.

    :raises NotJoined: no peer does; the message gives each peer's reason.
    """
    reasons = []
    for name, (host, port) in peers.items():
        try:
            return _ask_one(token, me, name, (host, Ports.of(port).raft), claim)
        except (NotJoined, OSError, ValueError) as error:
            reason = error.strerror if isinstance(error, OSError) and error.strerror else error
            reasons.append(f"{name} ({text_of((host, Ports.of(port).raft))}): {reason}")
    raise NotJoined("; ".join(reasons) or "--peers must name a node of the cluster")


def _ask_one(
    token: JoinToken, me: NodeName, peer: NodeName, address: tuple[str, int], claim: str
) -> tuple[Secret, ...]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # `_check` does it, by the token
    with socket.create_connection(address, STEP_TIMEOUT_S) as plain, context.wrap_socket(plain) as tls:
        _check(tls.getpeercert(binary_form=True) or b"", token, peer)
        body = b"J" + json.dumps({"id": token.id, "secret": token.secret, "node": me, "claim": claim}).encode()
        tls.sendall(_LENGTH.pack(len(body)) + body)
        response = json.loads(_frame(tls)[1:])
    if "error" in response:
        raise NotJoined(str(response["error"]))
    return tuple(Secret(str(text).encode()) for text in response["secrets"])


def _check(shown: bytes, token: JoinToken, peer: NodeName) -> None:
    """Verify that the certificate belongs to `peer` in the token's cluster. :raises NotJoined: it does not."""
    certificate = x509.load_der_x509_certificate(shown)
    key = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), token.public_key)
    try:
        key.verify(certificate.signature, certificate.tbs_certificate_bytes, ec.ECDSA(SHA256()))
    except InvalidSignature:
        text = "the token belongs to another cluster, or the secret has been rotated since: create a new token"
        raise NotJoined(text) from None
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    if names.get_values_for_type(x509.DNSName) != [host_name(peer)]:
        raise NotJoined("a different node responds at that address: correct --peers")
    if not certificate.not_valid_before_utc <= datetime.now(UTC) <= certificate.not_valid_after_utc:
        raise NotJoined("its certificate is not currently valid: check this machine's clock")


def _frame(tls: ssl.SSLSocket) -> bytes:
    """The next frame, without its length. :raises NotJoined: the connection ends before."""
    data = b""
    while len(data) < 4 or len(data) < 4 + _LENGTH.unpack_from(data)[0]:
        more = tls.recv(MAX_RESPONSE_BYTES)
        if not more or len(data) > MAX_RESPONSE_BYTES:
            raise NotJoined("it did not respond: it runs an older release, or is overloaded")
        data += more
    return data[4:]
