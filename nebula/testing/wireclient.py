"""A small blocking Kafka client for tests and the demo: one connection, and one request at a time."""

import socket
import ssl
import struct
import time
from typing import Any

from nebula import wire
from nebula.ports import HostPort
from nebula.records.batch import walk
from nebula.records.record import build_batch, read_records


class WireClient:
    """One connection to one node."""

    def __init__(
        self,
        address: HostPort,
        timeout_s: float = 20.0,
        login: tuple[str, str] | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        """Connect to a node.

        :param login: the user and password, if the node requires them.
        :param tls: the TLS context, if the node uses TLS.
        :raises OSError: the connection or the authentication has failed.
        """
        self._socket = socket.create_connection(address, timeout_s)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            self._socket = tls.wrap_socket(self._socket, server_hostname=address[0])
        self._correlation_id = 0
        if login is not None:
            self._authenticate(*login)

    def _authenticate(self, user: str, password: str) -> None:
        from scramp import ScramClient

        scram = ScramClient(["SCRAM-SHA-256"], user, password)
        self.call(wire.NUMBERS["SaslHandshake"], 1, {"mechanism": scram.mechanism_name})
        first = self.call(wire.NUMBERS["SaslAuthenticate"], 2, {"auth_bytes": scram.get_client_first().encode()})
        scram.set_server_first(bytes(first["auth_bytes"]).decode())
        final = self.call(wire.NUMBERS["SaslAuthenticate"], 2, {"auth_bytes": scram.get_client_final().encode()})
        if final["error_code"]:
            raise PermissionError(final["error_message"])

    def close(self) -> None:
        self._socket.close()

    def __enter__(self) -> WireClient:
        return self

    def __exit__(self, *_exc: object) -> None:
        self.close()

    def call(self, api_key: int, version: int, body: dict[str, Any]) -> dict[str, Any]:
        """Send a request and wait for its response. :raises OSError: the connection broke or timed out."""
        self.send(api_key, version, body)
        return self.answer(api_key, version)

    def send(self, api_key: int, version: int, body: dict[str, Any]) -> None:
        """Send a request without waiting for its response.
        A JoinGroup's response may come only after another client's request."""
        self._correlation_id += 1
        self._socket.sendall(
            b"".join(wire.encode_request(api_key, version, self._correlation_id, "nebula-testing", body))
        )

    def answer(self, api_key: int, version: int) -> dict[str, Any]:
        """Read the response to the request that was sent last. :raises OSError: the connection broke or timed out."""
        size = struct.unpack(">i", self._exactly(4))[0]
        correlation_id, response = wire.decode_response(api_key, version, memoryview(self._exactly(size)))
        if correlation_id != self._correlation_id:
            raise OSError(f"response {correlation_id} does not match request {self._correlation_id}")
        return response

    def _exactly(self, size: int) -> bytes:
        parts = bytearray()
        while len(parts) < size:
            part = self._socket.recv(min(size - len(parts), 1 << 20))
            if not part:
                raise ConnectionResetError("the node closed the connection")
            parts += part
        return bytes(parts)

    def metadata(self, topics: list[str] | None, create: bool = True) -> dict[str, Any]:
        wanted = None if topics is None else [{"name": name} for name in topics]
        return self.call(wire.NUMBERS["Metadata"], 9, {"topics": wanted, "allow_auto_topic_creation": create})

    def produce(
        self,
        topic: str,
        partition: int,
        records: list[tuple[bytes | None, bytes | None]],
        time_ms: int | None = None,
        **batch: int,
    ) -> dict[str, Any]:
        """Publish one batch with acks=all, and return the partition's row of the response.
        `time_ms` is now unless it is given: older records would soon be deleted."""
        time_ms = int(time.time() * 1000) if time_ms is None else time_ms
        built = build_batch([(key, value, (), time_ms) for key, value in records], **batch)
        data = [{"name": topic, "partition_data": [{"index": partition, "records": built}]}]
        response = self.call(wire.NUMBERS["Produce"], 9, {"acks": -1, "timeout_ms": 5000, "topic_data": data})
        return dict(response["responses"][0]["partition_responses"][0])

    def offset_at(self, topic: str, partition: int, time: int) -> int:
        """ListOffsets: -2 asks for a partition's first offset, and -1 for its end offset. Returns -1 for any error."""
        topics = [{"name": topic, "partitions": [{"partition_index": partition, "timestamp": time}]}]
        return int(
            self.call(wire.NUMBERS["ListOffsets"], 5, {"replica_id": -1, "topics": topics})["topics"][0]["partitions"][
                0
            ]["offset"]
        )

    def fetch(self, topic: str, partition: int, offset: int, max_wait_ms: int = 100) -> dict[str, Any]:
        """Fetch from one partition, and return its row of the response.
        `values` is added: (offset, value) of each record."""
        part = {"partition": partition, "fetch_offset": offset, "partition_max_bytes": 1 << 20}
        body = {
            "max_wait_ms": max_wait_ms,
            "min_bytes": 1,
            "max_bytes": 1 << 22,
            "topics": [{"topic": topic, "partitions": [part]}],
        }
        row = dict(self.call(wire.NUMBERS["Fetch"], 11, body)["responses"][0]["partitions"][0])
        data = row["records"]
        records = (
            [record for at, header in walk(data) if not header.is_control for record in read_records(data, at)]
            if data
            else []
        )
        row["values"] = [(record.offset, record.value) for record in records if record.offset >= offset]
        return row
