"""A secured cluster of an earlier release is upgraded one node at a time:
links with TLS, logins, rights, quotas and tokens go on."""

import os
import ssl
from base64 import b64encode
from typing import Any
from unittest import mock

from scramp import ScramClient

from nebula.client import NebulaClient
from nebula.errors import NotAuthorised
from nebula.testing.wireclient import WireClient
from tests.support.apis import Api
from tests.system.upgrades.programs import ACCESS
from tests.system.upgrades.releases import RELEASES, MixedCluster, Release, run
from tests.system.upgrades.upgrade_case import Load, UpgradeCase

TIER = "full"

ALICE, EVE, BOB = (f"{name} has a password" for name in ("alice", "eve", "bob"))
CREATE_TOKEN, DESCRIBE_TOKENS = Api.CreateDelegationToken, Api.DescribeDelegationToken


class TokenClient(WireClient):
    """Logs in with a delegation token's id and password."""

    def _authenticate(self, user: str, password: str) -> None:
        scram, signed = ScramClient(["SCRAM-SHA-256"], user, password), ",tokenauth=true"
        self.call(Api.SaslHandshake, 1, {"mechanism": scram.mechanism_name})
        first = self.call(Api.SaslAuthenticate, 2, {"auth_bytes": (scram.get_client_first() + signed).encode()})
        scram.client_first_bare += signed
        scram.set_server_first(bytes(first["auth_bytes"]).decode())
        final = self.call(Api.SaslAuthenticate, 2, {"auth_bytes": scram.get_client_final().encode()})
        if final["error_code"]:
            raise PermissionError(final["error_message"])


class SecuredTests(UpgradeCase):
    """From the latest release."""

    def start(self, release: Release) -> None:
        """Start a secured cluster, and let commands authenticate as its administrator."""
        self.cluster = cluster = MixedCluster(release, secured=True)
        self.addCleanup(cluster.close)
        cluster.start()
        self.admin = (*(cluster.login or ("", "")), cluster.trusted)
        path = os.path.join(cluster.directory, "password")
        with open(path, "w", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            file.write(self.admin[1])
        environ = {"NEBULA_USER": "admin", "NEBULA_PASSWORD_FILE": path, "NEBULA_CA": cluster.trusted}
        patched = mock.patch.dict(os.environ, environ)
        patched.start()
        self.addCleanup(patched.stop)

    def client(self, user: str = "", password: str = "", node: str = "") -> NebulaClient:
        """One that logs in, as the administrator unless another user is named."""
        known = ssl.create_default_context(cafile=self.cluster.trusted)
        host, port = self.cluster.client_address(node or "n1")
        brokers = f"{host}:{port}" if node else self.cluster.bootstrap
        login = {"user": user or self.admin[0], "password": password or self.admin[1]}
        return NebulaClient(brokers, ssl_context=known, timeout=60, **login)

    def wire(self, node: str, login: tuple[str, str], client: type[WireClient] = WireClient) -> WireClient:
        """A connection to one node."""
        known = ssl.create_default_context(cafile=self.cluster.trusted)
        return client(self.cluster.client_address(node), 30, login, known)

    def access(self) -> Any:
        """Users, rules, quotas and tokens, as one node after the other tells them."""
        found = []
        for name in self.cluster.names:
            with self.client(node=name) as client:
                rows = [sorted(map(repr, rows)) for rows in (client.users(), client.acls(), client.quotas())]
            with self.wire(name, self.admin[:2]) as wire:
                rows.append([row["token_id"] for row in wire.call(DESCRIBE_TOKENS, 3, {"owners": None})["tokens"]])
            found.append(rows)
        self.assertEqual(found[1:], found[:-1], "the nodes do not agree")
        return found[0]

    def works(self, node: str, token: tuple[str, str]) -> None:
        """This node lets in who has a password or a token, and nobody else,
        and gives each the rights that the rules name."""
        with self.wire(node, token, TokenClient) as wire:
            self.assertEqual([topic["name"] for topic in wire.metadata(None)["topics"]], ["load"])
        self.assertRaises(PermissionError, self.wire, node, (token[0], "wrong"), TokenClient)
        self.assertRaises(PermissionError, self.wire, node, ("alice", EVE))
        with self.client("eve", EVE, node) as client:
            self.assertRaises(NotAuthorised, client.publish, "load", "k", "v")

    def test_from_the_latest_release(self) -> None:
        """If this failed, an upgrade from the latest release would break encrypted links, or change who has access."""
        self.upgrade(RELEASES[-1])

    def upgrade(self, release: Release) -> None:
        """Upgrade one node and roll it back. Then upgrade all, and finalize."""
        self.start(release)
        cluster = self.cluster
        run(release, ACCESS, cluster.bootstrap, *self.admin)
        load = Load(release, cluster.bootstrap, "alice", ALICE, cluster.trusted)
        self.addCleanup(load.kill)
        with self.wire("n1", ("alice", ALICE)) as wire:
            made = wire.call(CREATE_TOKEN, 3, {"renewers": [], "max_lifetime_ms": -1})
        token = made["token_id"], b64encode(made["hmac"]).decode()
        before = self.access()
        self.change("n1", None)
        self.until("An upgrade is in progress: n2 and n3 still run an older release", "doctor")
        self.assertEqual(self.access(), before)
        self.works("n1", token)
        with self.client(node="n1") as client:  # what an upgraded node takes, the others take too
            client.set_password("bob", BOB)
        with self.client("bob", BOB, "n3") as client:
            self.assertEqual(client.topics(), [])
        before = self.access()
        self.change("n1", release)  # the way back
        self.works("n1", token)
        for name in cluster.names:
            self.change(name, None)
        self.judge(load.stop())
        self.finish()
        self.assertEqual(self.access(), before)
        for name in cluster.names:
            self.works(name, token)
