"""The broker URL, TLS, the transport options and their warnings, as docs/celery.md lists them."""

import ssl
from types import SimpleNamespace
from unittest.mock import Mock

from nebula.celery import namespace
from nebula.celery.namespace import tls_context
from nebula.errors import client as errors
from tests.celery.memory_client import TransportCase, failing

TIER = "quick"


class ConnectionTests(TransportCase):
    def setUp(self):
        super().setUp()
        self.patch(ssl, "create_default_context", Mock)  # loading the system's authorities is slow

    def test_parts_of_the_url(self):
        """If this failed, an application would use other nodes, credentials or topics than it names."""
        self.connect("nebula://ann:secret@127.0.0.2:9/shop;nebula://127.0.0.3")
        observed = [
            (argument["addresses"], argument["user"], argument["password"]) for argument in self.client_arguments
        ]
        nodes = [("127.0.0.2", 9), ("127.0.0.3", 7001)]
        self.assertEqual(observed, [([("127.0.0.1", 7001)], "", ""), (nodes, "ann", "secret")])
        self.send("a")
        self.assertEqual(self.client.topics(), ["shop.q"])

    def test_only_equal_connections_share_a_client(self):
        """If this failed, a connection would use another's credentials, or go without TLS."""
        for count, url in enumerate(("", "127.0.0.2", "/shop", "a:1@127.0.0.1", "a:2@127.0.0.1", "?ssl=true"), 1):
            self.connect(f"nebula://{url}")
            self.assertEqual(len(self.client_arguments), count)
            self.assertEqual(self.client_arguments[-1]["ssl_context"] is not None, "ssl" in url)
        self.patch(namespace, "os", SimpleNamespace(getpid=lambda: -1))
        self.connect()
        self.assertEqual(len(self.client_arguments), count + 1)

    def test_invalid_settings_are_refused(self):
        """If this failed, a namespace could reach into another, or a wrong option would go unnoticed."""
        for path in ("a.b", "_a", "x" * 51):
            self.assertRaises(errors.InvalidArgument, self.connect, f"nebula:///{path}")
        for options in (
            *({"priority_steps": steps} for steps in (3, "0,3", [0, -1], [True], [1.0])),
            {"queue_order_strategy": "strict"},
            {"client": 5},
            {"client": {"transactional_id": "t"}},
        ):
            self.assertRaises(errors.InvalidArgument, self.connect, transport_options=options)

    def test_priority_steps_above_nine(self):
        """If this failed, an application with a common setting for Redis could not send tasks."""
        self.connect(transport_options={"priority_steps": list(range(11))})
        self.send("last", priority=10)
        self.assertEqual(list(self.client.logs), ["celery._priority9.q"])

    def test_tls_options(self):
        """If this failed, a connection would be unencrypted, or trust other authorities than the given ones."""
        for off in (None, False, "False", "0"):
            self.assertIsNone(tls_context(off))
        for on in (True, "True", "1", {"cert_reqs": ssl.CERT_REQUIRED}):
            tls_context(on).load_cert_chain.assert_not_called()
        for wrong in ("yes", 5, {"cert_reqs": ssl.CERT_NONE}, {"ssl_ca_certs": "ca"}, {"keyfile": "key"}):
            self.assertRaises(errors.InvalidArgument, tls_context, wrong)
        context = tls_context({"ca_certs": "ca", "certfile": "certificate", "keyfile": "key"})
        self.assertEqual(context.cafile, "ca")
        context.load_cert_chain.assert_called_once_with("certificate", "key")

    def test_acks_0_is_ignored(self):
        """If this failed, a task could be lost without an error."""
        for acks, expected in ((0, None), ("0", None), ("all", "all")):
            self.connect(transport_options={"client": {"acks": acks}})
            self.assertEqual(self.client_arguments[-1].get("acks"), expected)
        self.assertEqual(["acks=0" in line for line in self.logged], [True])

    def test_ignored_settings_are_logged(self):
        """If this failed, a setting without an effect would go unnoticed."""
        self.connect(
            "nebula:///shop", transport_options={"visibility_timeout": 1, "max_retries": 1}, login_method="PLAIN"
        )
        self.channel.exchange_declare("y", arguments={"of-exchange": 1})
        self.declare("q", "x", message_ttl=1, binding_arguments={"of-binding": 1})
        self.channel.basic_consume("q", False, print, "tag", arguments={"of-consumer": 1})
        self.send("a")
        self.send("a", immediate=True, priority=3)
        self.assertEqual(
            " ".join(line.split("'")[1] for line in self.logged),
            "visibility_timeout broker_login_method of-exchange x-message-ttl of-binding of-consumer "
            "immediate priority",
        )

    def test_timeouts_of_a_publish(self):
        """If this failed, a sender would wait longer than it has asked for."""
        for options, expected in (({}, None), ({"timeout": 2}, 2), ({"timeout": 2, "confirm_timeout": 3}, 3)):
            self.send("a", **options)
            self.assertEqual(self.client.published[-1]["timeout"], expected)

    def test_only_outages_become_connection_errors(self):
        """If this failed, `delay` would hide an error, or Celery would retry a permanent one and not an outage."""
        outages = errors.DeliveryUnknown, errors.NotEnoughReplicas, errors.NotKafka
        for error in (*outages, errors.NotAuthorised, errors.RecordTooLarge):
            self.client.publish = self.client.nodes = failing(error())
            expected = self.connection.connection_errors if error in outages else error
            self.assertRaises(expected, self.send_task, "1")
            self.assertRaises(expected, self.connection.transport.establish_connection)
