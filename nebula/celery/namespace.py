"""The state that a process's connections to one broker URL share: the client, bindings and private queues."""

import logging
import os
import re
import ssl
from concurrent.futures import Future
from typing import Any

from kombu import Connection
from kombu.utils import json
from kombu.utils.url import parse_url

from nebula.celery import messages
from nebula.celery.bindings import PRIVATE_QUEUES, BindingTable, QueueBinding
from nebula.celery.options import TRANSPORT_OPTIONS, QueueOrder, queue_order, warn_ignored
from nebula.celery.private_queues import PrivateQueue
from nebula.celery.revocation import revoke_schedules
from nebula.celery.topics import NamespaceTopics
from nebula.client import NebulaClient, Published
from nebula.errors.client import InvalidArgument

log = logging.getLogger("nebula.celery")
DEFAULT_HOST, DEFAULT_PORT, DEFAULT_NAMESPACE = "127.0.0.1", 7001, "celery"
FETCH_MAX_WAIT_S = 2.0
"""How long the fetches of an idle worker wait. A task ends the wait at once, but a stopping worker does not."""
CONTROL_SUFFIX = ".pidbox"
"""The end of the names of Celery's exchanges and queues for control commands and their replies."""
RESULT_QUEUE = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
"""The names of the queues of ``rpc://``. A worker knows no more than the name of such a queue."""


class CeleryNamespace:
    """The queues and exchanges under one prefix of topic names, like a virtual host of AMQP."""

    def __init__(self, client: NebulaClient, name: str, order: QueueOrder) -> None:
        self.client = client
        self.order = order
        self.topics = NamespaceTopics(client, name)
        self.bindings = BindingTable(client, self.topics)
        self.private_queues: dict[str, PrivateQueue] = {}

    def bind_private(self, binding: QueueBinding, max_age_ms: float | None = None) -> None:
        """Bind a private queue, and create it if it is new."""
        topic = self.topics.exchange(binding.exchange)
        if (queue := self.private_queues.get(binding.queue)) is None:
            queue = self.private_queues.setdefault(binding.queue, PrivateQueue(self.client, topic, max_age_ms))
        if queue.topic != topic:
            raise InvalidArgument(
                f"the temporary queue {binding.queue!r} has two exchanges: omit auto_delete and exclusive"
            )
        queue.bindings |= {binding}
        if binding.exchange:
            self.bindings.add(binding._replace(routing_key="", queue=PRIVATE_QUEUES))

    def publish(self, envelope: dict[str, Any], exchange: str, routing_key: str, timeout: float | None) -> bool:
        """Store a message for each of its queues, and return whether it has any.

        :raises InvalidArgument: the message is a task, and has no queue.
        """
        is_task = messages.is_task(envelope)
        queues = self._route(exchange, routing_key, is_task)
        if is_task and not queues:
            raise InvalidArgument(
                f"no task queue is bound to the exchange {exchange!r} with the routing key {routing_key!r}: "
                "name a durable queue in the task's route, or first start a worker that consumes one"
            )
        for queue in queues:
            if queue == PRIVATE_QUEUES:
                messages.publish(self.client, self.topics.exchange(exchange), routing_key, envelope, timeout)
            else:
                messages.publish(
                    self.client, self.topics.queue(queue, self._step_of(envelope)), None, envelope, timeout
                )
        return bool(queues)

    def _step_of(self, envelope: dict[str, Any]) -> int:
        priority = int(envelope["properties"].get("priority") or 0)
        if priority and len(self.order.steps) == 1:
            warn_ignored("message property", ["priority"], "Set the transport option priority_steps")
        return self.order.step_of(priority)

    def cancel_revoked(self, envelope: dict[str, Any]) -> None:
        """Cancel the schedules of the tasks that a control command revokes.

        Workers could forget the revocation before the tasks are due.
        """
        if ids := messages.revoked_ids(envelope):
            revoke_schedules(self.client, self.topics.prefix, ids)

    def publish_event(self, envelope: dict[str, Any], exchange: str, routing_key: str) -> None:
        """Publish a monitoring event without waiting.

        A worker sends events from its event loop, where Celery would retry them throughout an outage.
        A lost event does not make the worker's exit status 1.
        """
        for queue in {each.queue for each in self.bindings.known(exchange, routing_key)}:
            topic = (
                self.topics.exchange(exchange, False) if queue == PRIVATE_QUEUES else self.topics.queue(queue, 0, False)
            )
            sent = self.client.publish_later(topic, routing_key, json.dumps(envelope), partition=0)
            sent.add_done_callback(_note_lost_event)

    def _route(self, exchange: str, routing_key: str, is_task: bool) -> set[str]:
        """The queues for a message.

        Private queues get a task only if it is a broadcast, because each of their consumers would run it.
        """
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
    order = queue_order(connection.transport_options)
    settings = {
        "user": urls[0]["userid"] or "",
        "password": urls[0]["password"] or "",
        "fetch_max_wait": FETCH_MAX_WAIT_S,
    }
    settings |= connection.transport_options.get("client", {})
    key = repr((os.getpid(), addresses, name, settings, order, connection.ssl or None))
    if key not in _namespaces:
        ignored = connection.transport_options.keys() - TRANSPORT_OPTIONS
        warn_ignored("broker_transport_options", ignored, "Put settings of its client under 'client'")
        if connection.login_method:
            warn_ignored("setting", ["broker_login_method"], "Set the client's `mechanism` instead")
        arguments: dict[str, Any] = {"ssl_context": tls_context(connection.ssl), **settings}
        if str(arguments.get("acks")) == "0":
            del arguments["acks"]
            warn_ignored("client setting", ["acks"], "With acks=0, a task could be lost without an error")
        _namespaces.setdefault(key, CeleryNamespace(NebulaClient(addresses, **arguments), name, order))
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


def _note_lost_event(sent: Future[Published]) -> None:
    if (error := sent.exception()) is not None:
        log.debug("a monitoring event was not stored: %s", error)
