"""The secret of three real nodes is replaced while clients publish."""

import os
import secrets
from typing import Any

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from nebula.broker.security.trust.client_trust import client_authorities
from nebula.broker.security.trust.secret import Secret, admin_password
from nebula.testing.processes import eventually
from tests.system.interop.test_secured import SecuredCase, replace, the_cluster

TIER = "full"


class SecuredTests(SecuredCase):
    """A cluster as an orchestrator starts it."""

    def test_the_secret_is_replaced_under_load(self) -> None:
        """If this fails, a secret cannot be replaced without failed publishes,
        or the old one opens something afterwards."""
        cluster = the_cluster()
        path = os.path.join(cluster.directory, "secret")
        with open(path, "rb") as file:
            old = file.read().strip()
        new = secrets.token_hex(32).encode()
        with open(cluster.trusted, "wb") as pem:
            pem.write(client_authorities((Secret(old), Secret(new))))
        admin = AdminClient(self.config())
        (future,) = admin.create_topics([NewTopic("rotated", 3, 3)]).values()
        future.result(20)
        producer, errors = Producer(self.config()), list[Any]()
        for lines in ((old, new), (new, old), (new,)):
            written = "accepts " + Secret(lines[1]).name if len(lines) > 1 else "no other"
            replace(path, b"\n".join(lines))

            def all_have_logged(
                expected_line: str = f"now uses the secret {Secret(lines[0]).name}, and {written}",
            ) -> bool:
                producer.produce("rotated", b"x", on_delivery=lambda error, _: errors.append(error))
                producer.poll(0.01)
                return all(expected_line in cluster.log(name) for name in cluster.names)

            eventually("all nodes use it", all_have_logged)
        producer.flush(20)
        self.assertGreater(len(errors), 3)
        self.assertEqual(set(errors), {None})
        cluster.login = ("admin", admin_password(Secret(new)))
        cluster.stop("n1")
        cluster.restart("n1")
