"""A server on a port of its own, with or without TLS, that answers as a node of `World` does."""

import datetime
import ipaddress
import os
import socket
import ssl
import threading
from collections.abc import Callable

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from nebula import wire
from nebula.client.core.connections.network import Address
from nebula.model import NebulaError
from nebula.wire.frames import FrameReader
from tests.client.world import World


def certificate(folder: str) -> str:
    """A file with a key and a certificate for 127.0.0.1 that signs itself."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "node")])
    now = datetime.datetime.now(datetime.UTC)
    host = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=1))
        .add_extension(host, critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    path = os.path.join(folder, "node.pem")
    kinds = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    with open(path, "wb") as file:
        file.write(key.private_bytes(*kinds) + certificate.public_bytes(serialization.Encoding.PEM))
    return path


Mischief = Callable[[socket.socket, wire.Request, bytes], bool]
"""Called with the connection, a request and the frame that answers it, which the node has carried out already.
True: the frame is not sent, for something else was done. An OSError ends the connection."""


class Server:
    """A node on a port of its own; a thread for each connection."""

    mischief: Mischief | None = None
    number = 1
    """Which node of its world it is."""

    def __init__(self, tls: ssl.SSLContext | None = None, greeting: bytes = b"") -> None:
        self.world = World(size=1)
        self.world.topic("stars", 2)
        self._tls, self._greeting = tls, greeting
        self._socket = socket.create_server(("127.0.0.1", 0))
        self.address: tuple[str, int] = self._socket.getsockname()
        self.world.nodes[1] = Address(*self.address)
        self._lock = threading.Lock()
        self.connections: list[socket.socket] = []
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            try:
                connection, _peer = self._socket.accept()
            except OSError:
                return
            self.connections.append(connection)
            threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        try:
            if self._tls is not None:
                connection = self._tls.wrap_socket(connection, server_side=True)
            if self._greeting:
                connection.recv(1000)
                connection.sendall(self._greeting)
                return
            self._answer(connection)
        except OSError, NebulaError:
            pass
        finally:
            connection.close()

    def _answer(self, connection: socket.socket) -> None:
        reader = FrameReader(1 << 26)
        while data := connection.recv(1 << 16):
            for frame in reader.feed(data):
                request = wire.decode_request(frame)
                with self._lock:
                    body = self.world.body(self.number, request)
                chunks = wire.encode_response(request.api_key, request.version, request.correlation_id, body)
                response = b"".join(chunks)
                if self.mischief is None or not self.mischief(connection, request, response):
                    connection.sendall(response)

    def close(self) -> None:
        if self._socket.fileno() < 0:
            return
        self._socket.shutdown(socket.SHUT_RDWR)  # close alone leaves a port open on which somebody accepts
        self._socket.close()
        for connection in self.connections:
            connection.close()
