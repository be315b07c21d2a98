"""The client side of one connection, without I/O: negotiates versions, encodes requests and matches responses to them.

A broker responds in request order (gotcha 7), so a response must have the correlation ID of the oldest request.
Otherwise the two sides are out of sync, and the connection must be closed.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, cast

from nebula.model import Buffer, DecodeError, NebulaError
from nebula.wire import API_VERSIONS, INT, LOWEST, VERSIONS, decode_response, encode_request, errors, next_jobs
from nebula.wire.frames import FrameReader

if TYPE_CHECKING:
    from nebula.wire import bodies

MAX_FRAME = 128 << 20
"""The maximum response size: more than a fetch requests, and more than Kafka's largest record."""
MAX_WAITING = 1000
"""The maximum number of in-flight requests per connection. Callers have far lower limits of their own."""
_BEFORE_KIP_511 = 0
"""The version of ApiVersions that every broker supports."""


class NotServed(NebulaError):
    """The broker and this client have no version of an API in common."""

    code = "NEB-3101"


SentRequest = tuple[int, int, int, Any]
"""An in-flight request: its correlation ID, API key, version and token."""


class ClientConnection:
    """The protocol state of one connection. Call `hello()` first.
    It is `ready` once the broker's versions are known."""

    def __init__(self, client_id: str, software: str, version: str) -> None:
        self.reader = FrameReader(MAX_FRAME)
        self.served: dict[int, tuple[int, int]] = {}
        """The broker's versions, by API key."""
        self.features: dict[str, int] = {}
        """The levels of the cluster's finalized features, by name (KIP-584)."""
        self.supported: dict[str, int] = {}
        """The highest level of each feature that the broker supports."""
        self.ready = False
        self._client_id = client_id
        self._software: bodies.ApiVersionsRequest = {
            "client_software_name": software,
            "client_software_version": version,
        }
        self._in_flight: deque[SentRequest] = deque()
        self._correlation_id = 0

    def __len__(self) -> int:
        """The number of in-flight requests."""
        return len(self._in_flight)

    def hello(self, version: int = 3) -> list[Buffer]:
        """The first request of a connection."""
        return self.send(API_VERSIONS, version, self._software if version >= 3 else {}, None)

    def version(self, api_key: int, highest: int) -> int:
        """The version to use for an API, at most `highest`. :raises NotServed: the two sides have none in common."""
        low, high = self.served.get(api_key, (1, 0))
        client_low, client_high = VERSIONS.get(api_key, (1, 0))
        chosen = min(high, client_high, highest)
        if chosen < max(low, LOWEST.get(api_key, client_low)):
            broker_support = f"supports versions {low}-{high}" if low <= high else "does not support it"
            raise NotServed(
                f"API {api_key}: the broker {broker_support}, this client supports {client_low}-{client_high}"
            )
        return chosen

    def send(
        self, api_key: int, version: int, body: Mapping[str, Any], token: Any, answered: bool = True
    ) -> list[Buffer]:
        """Encode a request as chunks to write. `token` is returned with the response.

        :param answered: False if the broker will not respond (acks=0).
        :raises NebulaError: too many requests are in flight.
        """
        if len(self._in_flight) >= MAX_WAITING:
            raise NebulaError(f"{MAX_WAITING} requests are already in flight on one connection")
        self._correlation_id = self._correlation_id + 1 & 0x7FFFFFFF
        chunks = encode_request(api_key, version, self._correlation_id, self._client_id, body)
        if answered:
            self._in_flight.append((self._correlation_id, api_key, version, token))
        return chunks

    def next_correlation_id(self) -> int:
        """The correlation ID for a request that the caller encodes itself."""
        self._correlation_id = self._correlation_id + 1 & 0x7FFFFFFF
        return self._correlation_id

    def expect(self, api_key: int, version: int, token: Any) -> None:
        """Record that the request with the latest correlation ID is in flight."""
        self._in_flight.append((self._correlation_id, api_key, version, token))

    def send_next_jobs(
        self, must_store: bool, max_jobs: int, accepted: Iterable[next_jobs.AcceptedRange], token: Any
    ) -> list[Buffer]:
        """Encode a NextJobs request. The body of its response has the one field `jobs`."""
        self._in_flight.append((self.next_correlation_id(), next_jobs.NEXT_JOBS, 0, token))
        return [next_jobs.encode_request(self._correlation_id, must_store, max_jobs, accepted)]

    def receive(self, frame: memoryview) -> tuple[Any, int, dict[str, Any]] | list[Buffer] | None:
        """Handle one frame, and return the response as (token, version, body).

        Until the connection is `ready`, frames belong to version negotiation, and the result is the chunks to write
        next, or None.

        :raises DecodeError: the frame matches no request, or is malformed.
        """
        if not self._in_flight:
            raise DecodeError("the broker sent a response without a request")
        correlation_id, api_key, version, token = self._in_flight.popleft()
        if len(frame) < INT.size or INT.unpack_from(frame)[0] != correlation_id:
            raise DecodeError(f"the broker's response does not match request {correlation_id}")
        if not self.ready:
            return self._handle_api_versions(version, frame)
        if api_key == next_jobs.NEXT_JOBS:
            return token, version, {"jobs": next_jobs.decode_response(frame)}
        return token, version, decode_response(api_key, version, frame)[1]

    def _handle_api_versions(self, version: int, frame: memoryview) -> list[Buffer] | None:
        """Handle the ApiVersions response.
        A broker that does not support the requested version responds in version 0 (KIP-511)."""
        refused = len(frame) >= 6 and int.from_bytes(frame[4:6], "big") == errors.UNSUPPORTED_VERSION
        if refused and version > _BEFORE_KIP_511:
            return self.hello(_BEFORE_KIP_511)
        body = cast("bodies.ApiVersionsResponse", decode_response(API_VERSIONS, version, frame)[1])
        if body["error_code"]:
            raise DecodeError(f"the broker rejected ApiVersions with Kafka error code {body['error_code']}")
        self.served = {row["api_key"]: (row["min_version"], row["max_version"]) for row in body["api_keys"]}
        self.features = {row["name"]: row["max_version_level"] for row in body.get("finalized_features", ())}
        self.supported = {row["name"]: row["max_version"] for row in body.get("supported_features", ())}
        self.ready = True
        return None
