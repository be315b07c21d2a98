"""A client's handshake with a node, without a socket."""

import contextlib
import ssl
from types import SimpleNamespace
from typing import Any

from OpenSSL import SSL


def handshake(trust: Any, context: ssl.SSLContext, name: str, here: str) -> ssl.SSLObject:
    """The client's side after its handshake.

    :param name: whom it wants to reach. :param here: the node's address that it has connected to.
    :raises ssl.SSLError: the client refuses the node. :raises SSL.Error: the node refuses the client.
    """
    transport = SimpleNamespace(getHost=lambda: SimpleNamespace(host=here))
    connection: Any = SimpleNamespace(transport=transport, factory=SimpleNamespace(wrappedFactory=None))
    server = trust.serverConnectionForTLS(connection)
    server.set_accept_state()
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(incoming, outgoing, server_hostname=name)
    done = False
    while not done:
        with contextlib.suppress(ssl.SSLWantReadError):
            client.do_handshake()
            done = True
        if outgoing.pending:
            server.bio_write(outgoing.read())
            with contextlib.suppress(SSL.WantReadError):
                server.do_handshake()
            with contextlib.suppress(SSL.WantReadError):
                incoming.write(server.bio_read(1 << 16))
    return client


def connect(options: Any, trust: Any) -> SSL.Connection:
    """The server's side after a handshake with a Twisted client. :raises SSL.Error: one side refuses the other."""
    refusals: list[Any] = []
    factory, transport = SimpleNamespace(wrappedFactory=None), SimpleNamespace(getHost=object)
    connection = SimpleNamespace(transport=transport, factory=factory, failVerification=refusals.append)
    client, server = options.clientConnectionForTLS(connection), trust.serverConnectionForTLS(connection)
    client.set_connect_state()
    server.set_accept_state()
    for sender, receiver in [(client, server), (server, client)] * 2:
        with contextlib.suppress(SSL.WantReadError):
            sender.do_handshake()
        with contextlib.suppress(SSL.WantReadError):
            receiver.bio_write(sender.bio_read(1 << 16))
    if refusals:
        raise SSL.Error(refusals)
    return server
