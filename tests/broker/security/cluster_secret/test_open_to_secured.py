"""An open cluster becomes secured by restarts, while programs publish."""

import os
import secrets
import time
from functools import partial
from threading import Event, Thread
from typing import Any

from confluent_kafka import Producer
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.security.trust.client_trust import client_authorities
from nebula.broker.security.trust.secret import admin_password, read_secrets
from nebula.testing.processes import ProcessCluster, eventually
from tests.cli.running import nebula

TIER = "full"


class Publishing:
    """A program that publishes all the time, and counts what becomes of it."""

    def __init__(self, config: dict[str, Any]) -> None:
        self.errors: list[Any] = []
        self.sent = 0
        self._stopped = Event()
        self._producer: Any = Producer({"log_level": 0, **config})
        self._thread = Thread(target=self._go_on)
        self._thread.start()

    def _go_on(self) -> None:
        while not self._stopped.is_set():
            self._producer.produce("t", b"%d" % self.sent, on_delivery=lambda error, _: self.errors.append(error))
            self.sent += 1
            self._producer.poll(0)
            time.sleep(0.002)

    def end(self) -> list[Any]:
        """Stop, and return the outcome of each record."""
        self._stopped.set()
        self._thread.join()
        if self._producer is not None:
            self._producer.flush(30)
        self._producer = None  # which closes its connections
        return self.errors


class OpenToSecuredTests(SynchronousTestCase):
    """Three open nodes."""

    def setUp(self) -> None:
        self.cluster = cluster = ProcessCluster(3)
        self.addCleanup(cluster.close)
        cluster.start()
        self.secret = os.path.join(cluster.directory, "secret")
        with open(os.open(self.secret, os.O_CREAT | os.O_WRONLY, 0o600), "w") as file:
            file.write(secrets.token_hex(32))

    def doctor_results(self, *extra: str) -> str:
        """Return the results of `nebula doctor`."""
        return nebula("doctor", "-b", self.cluster.bootstrap, *extra).out

    def doctor_reports(self, text: str) -> bool:
        """Return whether doctor's output contains the text."""
        return text in self.doctor_results()

    def restart_all(self, flags: list[str], next_step: str) -> None:
        """Restart the nodes one at a time. `next_step` is doctor's expected advice for the next node."""
        for name, following in zip(self.cluster.names, [*self.cluster.names[1:], ""], strict=True):
            self.cluster.flags[name] = [*flags]
            self.cluster.stop(name)
            self.cluster.restart(name)
            if following and next_step:
                eventually("doctor names the next node", partial(self.doctor_reports, next_step.format(following)))

    def test_rolling_restarts(self) -> None:
        """If this failed, a cluster that began open could be secured only by a full stop,
        or would lock out clients by surprise."""
        cluster = self.cluster
        cluster.leader_of("t", 0)
        self.assertIn("not secured, but reachable only from this machine", self.doctor_results("-v"))
        old = Publishing({"bootstrap.servers": cluster.bootstrap})
        self.addCleanup(old.end)
        self.restart_all(["--secret-file", self.secret], "Restart {} with --secret-file")
        eventually(
            "only the clients are missing", lambda: "client connections from 127.0.0.1 are not" in self.doctor_results()
        )

        secrets = read_secrets(self.secret)
        cluster.trusted = os.path.join(cluster.directory, "ca.pem")
        with open(cluster.trusted, "wb") as pem:
            pem.write(client_authorities(secrets))
        cluster.login = ("admin", admin_password(secrets[0]))
        new = Publishing(
            {
                "bootstrap.servers": cluster.bootstrap,
                "security.protocol": "SASL_SSL",
                "sasl.mechanism": "SCRAM-SHA-256",
                "sasl.username": "admin",
                "sasl.password": cluster.login[1],
                "ssl.ca.location": cluster.trusted,
            }
        )
        self.addCleanup(new.end)
        self.assertEqual(set(old.end()), {None})
        eventually("nobody is missing", lambda: "Restart n1 with --auth on" in self.doctor_results())
        cluster.flags["n1"] += ["--auth", "on"]
        cluster.stop("n1")
        cluster.restart("n1")
        for name in ("n2", "n3"):
            eventually(f"{name} follows", lambda name=name: "clients must authenticate" in cluster.log(name))
        self.assertNotEqual(nebula("topic", "list", "-b", cluster.bootstrap).code, 0)
        self.assertEqual(set(new.end()), {None})
        self.assertEqual((len(old.errors), len(new.errors)), (old.sent, new.sent))
        for name in cluster.names:
            self.assertIn("all nodes have the secret", cluster.log(name))
