"""The state that all connections of a process to one broker URL share: the client, the bindings and the private queues."""

from __future__ import annotations

import os
import re
import ssl
from typing import Any

from kombu import Connection
from kombu.utils import json
from kombu.utils.url import parse_url

from nebula.celery import messages
from nebula.celery.bindings import PRIVATE_QUEUES, BindingTable, QueueBinding
from nebula.celery.private_queues import PrivateQueue
from nebula.celery.topics import NamespaceTopics
from nebula.client import NebulaClient
from nebula.errors.client import InvalidArgument

DEFAULT_HOST, DEFAULT_PORT, DEFAULT_NAMESPACE = "127.0.0.1", 7001, "celery"
TRANSPORT_OPTIONS = {
    "client", "max_retries", "interval_start", "interval_step", "interval_max", "connect_retries_timeout", "errback", "callback",
    "body_encoding",
}  # fmt: skip
"""The options that have an effect. kombu implements all but the first."""
RESULT_QUEUE = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
"""The names of the queues of ``rpc://``. A worker knows no more than the name of such a queue."""


class CeleryNamespace:
    """The queues and exchanges under one prefix of topic names, like a virtual host of AMQP."""

    def __init__(self, client: NebulaClient, name: str) -> None:
        self.client = client
        self.topics = NamespaceTopics(client, name)
        self.bindings = BindingTable(client, self.topics)
        self.private_queues: dict[str, PrivateQueue] = {}

    def bind_private(self, binding: QueueBinding) -> None:
        """Bind a private queue, and create it if it is new."""
        topic = self.topics.exchange(binding.exchange)
        if (queue := self.private_queues.get(binding.queue)) is None:
            queue = self.private_queues.setdefault(binding.queue, PrivateQueue(self.client, topic))
        if queue.topic != topic:
            raise InvalidArgument(
                f"the temporary queue {binding.queue!r} has two exchanges: omit auto_delete and exclusive"
            )
        queue.bindings |= {binding}
        if binding.exchange:
            self.bindings.add(binding._replace(routing_key="", queue=PRIVATE_QUEUES))

    def publish(self, envelope: dict[str, Any], exchange: str, routing_key: str) -> None:
        """Store a message for each of its queues. :raises InvalidArgument: it is a task, and has no queue."""
        is_task = messages.is_task(envelope)
        queues = self._route(exchange, routing_key, is_task)
        if is_task and not queues:
            raise InvalidArgument(
                f"no task queue is bound to the exchange {exchange!r} with the routing key {routing_key!r}: "
                "name a durable queue in the task's route, or first start a worker that consumes one"
            )
        for queue in queues:
            if queue == PRIVATE_QUEUES:
                messages.publish(self.client, self.topics.exchange(exchange), routing_key, envelope)
            else:
                messages.publish(self.client, self.topics.queue(queue), None, envelope)

    def publish_event(self, envelope: dict[str, Any], exchange: str, routing_key: str) -> None:
        """Publish without waiting. A worker sends events from its event loop, where Celery would retry them throughout an outage."""
        for queue in {each.queue for each in self.bindings.known(exchange, routing_key)}:
            topic = self.topics.exchange_name(exchange) if queue == PRIVATE_QUEUES else self.topics.queue_name(queue)
            self.client.publish_later(topic, routing_key, json.dumps(envelope))

    def _route(self, exchange: str, routing_key: str, is_task: bool) -> set[str]:
        """Private queues get a task only if it is a broadcast, because each of their consumers would run it."""
        if exchange:
            found = self.bindings.matching(exchange, routing_key)
            return {
                each.queue for each in found if not is_task or each.queue != PRIVATE_QUEUES or each.kind == "fanout"
            }
        if not routing_key or (is_task and routing_key in self.private_queues):
            return set()
        return {PRIVATE_QUEUES if not is_task and RESULT_QUEUE.fullmatch(routing_key) else routing_key}


_namespaces: dict[str, CeleryNamespace] = {}


def namespace_of(connection: Connection) -> CeleryNamespace:
    """The namespace of a connection in this process. Of several URLs, the first gives the credentials and the path."""
    urls = [parse_url(url if "://" in url else f"nebula://{url}") for url in connection.alt] or [connection.info()]
    addresses = [(url["hostname"] or DEFAULT_HOST, url["port"] or DEFAULT_PORT) for url in urls]
    name = (urls[0]["virtual_host"] or "").strip("/") or DEFAULT_NAMESPACE
    settings = {"user": urls[0]["userid"] or "", "password": urls[0]["password"] or ""}
    settings |= connection.transport_options.get("client", {})
    key = repr((os.getpid(), addresses, name, settings, connection.ssl or None))
    if key not in _namespaces:
        if ignored := sorted(connection.transport_options.keys() - TRANSPORT_OPTIONS):
            messages.log.warning(
                "Nebula ignores the broker_transport_options %s. Put settings of its client under 'client'", ignored
            )
        arguments: dict[str, Any] = {"ssl_context": tls_context(connection.ssl), **settings}
        _namespaces.setdefault(key, CeleryNamespace(NebulaClient(addresses, **arguments), name))
    return _namespaces[key]


def tls_context(use_ssl: Any) -> ssl.SSLContext | None:
    """The context for Celery's `broker_use_ssl`. The server's certificate is always verified."""
    if isinstance(use_ssl, str):  # from the query of the URL
        if use_ssl.lower() not in ("true", "1", "false", "0"):
            raise InvalidArgument(f"the broker URL has ssl={use_ssl}: use ssl=true or ssl=false")
        use_ssl = use_ssl.lower() in ("true", "1")
    if not use_ssl:
        return None
    options = {} if use_ssl is True else use_ssl
    if (
        not isinstance(options, dict)
        or options.keys() - {"ca_certs", "certfile", "keyfile", "cert_reqs"}
        or options.get("cert_reqs", ssl.CERT_REQUIRED) != ssl.CERT_REQUIRED
    ):
        raise InvalidArgument(
            "broker_use_ssl must be True, or a dict of ca_certs, certfile and keyfile. "
            "For other options, set broker_transport_options = {'client': {'ssl_context': ...}}"
        )
    if options.get("keyfile") and not options.get("certfile"):
        raise InvalidArgument("broker_use_ssl has a keyfile but no certfile. Add the client's certificate as certfile")
    context = ssl.create_default_context(cafile=options.get("ca_certs"))
    if options.get("certfile"):
        context.load_cert_chain(options["certfile"], options.get("keyfile"))
    return context
