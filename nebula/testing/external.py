"""`ExternalBroker`: a broker that is already running, with the interface of `Broker`. Tests on Windows use one in WSL 2 or a container."""

from __future__ import annotations

from types import TracebackType
from typing import Any, Self

from nebula.addresses import text_of
from nebula.client import NebulaClient
from nebula.ports import Ports


class ExternalBroker:
    """A running broker that is reserved for tests.

    If it has no topics and no groups when the `with` block begins, those that exist at the end are deleted, so that the next test finds it
    empty too. Nothing is deleted from any other broker. Registered schemas stay.
    """

    def __init__(self, bootstrap: str, registry_url: str = "", clean_up: bool = True) -> None:
        """:param clean_up: false if other tests use the broker at the same time."""
        self.bootstrap = bootstrap
        self._registry_url = registry_url
        self._clean_up = clean_up
        self._was_empty = False
        self._clients: list[NebulaClient] = []

    @property
    def registry_url(self) -> str:
        """The URL that was given, or else the default HTTP port of the first node."""
        if self._registry_url:
            return self._registry_url
        host, _, port = self.bootstrap.split(",")[0].strip().rpartition(":")
        return f"http://{text_of((host.strip('[]'), Ports.of_clients(int(port)).http))}"

    def client(self, **settings: Any) -> NebulaClient:
        """A new client of this broker. It is closed at the end of the `with` block."""
        self._clients.append(NebulaClient(self.bootstrap, **settings))
        return self._clients[-1]

    def __enter__(self) -> Self:
        with NebulaClient(self.bootstrap) as client:
            self._was_empty = not _user_topics(client) and not client.groups()
        return self

    def __exit__(self, kind: type[BaseException] | None, value: BaseException | None, tb: TracebackType | None) -> None:
        while self._clients:
            self._clients.pop().close(timeout=1.0)
        if self._clean_up and self._was_empty:
            with NebulaClient(self.bootstrap) as client:
                for topic in _user_topics(client):
                    client.delete_topic(topic)
                for group in client.groups():
                    client.delete_group(group.name)


def _user_topics(client: NebulaClient) -> list[str]:
    return [name for name in client.topics() if not name.startswith(("__", "_schemas"))]
