"""The client's authentication, and its handling of a broker's responses."""

from typing import Any

from scramp import ScramMechanism
from scramp.core import ScramServer
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.client.core.connections import connection
from nebula.wire import errors
from tests.client.world import Body, FakeLink, World
from tests.support.apis import Api

TIER = "quick"


class Guarded(World):
    """Nodes that want a login. They know alice, and close at other calls before she has logged in."""

    def __init__(self, iterations: int = 4096, lifetime_s: float = 0.0, **settings: Any) -> None:
        super().__init__(**settings)
        self._mechanism = ScramMechanism()
        self._info = self._mechanism.make_auth_info("secret", iterations)
        self._lifetime_ms = int(lifetime_s * 1000)
        self._logins: dict[FakeLink, ScramServer] = {}
        self.welcome: dict[FakeLink, int] = {}
        """Logins of each connection."""
        self.on_request = self._guard

    def _guard(self, link: FakeLink, request: wire.Request) -> bool:
        if request.api_key == Api.SaslHandshake:
            self._logins[link] = self._mechanism.make_server(lambda user: self._info if user == "alice" else None)
            known = request.body["mechanism"] == "SCRAM-SHA-256"
            code = 0 if known else errors.UNSUPPORTED_SASL_MECHANISM
            link.answer(request, {"error_code": code, "mechanisms": ["SCRAM-SHA-256"]})
        elif request.api_key == Api.SaslAuthenticate:
            link.answer(request, self._token(link, bytes(request.body["auth_bytes"]).decode()))
        elif request.api_key != Api.ApiVersions and link not in self.welcome:
            link.end()
        else:
            return False
        return True

    def _token(self, link: FakeLink, token: str) -> Body:
        server, lifetime = self._logins[link], 0
        try:
            if server.stage is None:
                server.set_client_first(token)
                answer = server.get_server_first()
            else:
                server.set_client_final(token)
                answer, lifetime = server.get_server_final(), self._lifetime_ms
                self.welcome[link] = self.welcome.get(link, 0) + 1
        except Exception:
            return {"error_code": 58, "error_message": "wrong", "auth_bytes": b"", "session_lifetime_ms": 0}
        return {"error_code": 0, "error_message": None, "auth_bytes": answer.encode(), "session_lifetime_ms": lifetime}


class LoginTests(SynchronousTestCase):
    """Outcomes."""

    def outcome(self, world: World) -> str:
        """The name of the error of a first call; "well" without one."""
        promise = world.loop.spawn(world.core.nodes(world.loop.now + 5))
        promise.then(lambda _settled: None)
        world.run(6)
        return type(promise.error).__name__ if promise.error is not None else "well"

    def test_each_cause_has_its_error(self) -> None:
        """If this fails, a person with a wrong password, or none,
        sees a timeout and looks for the fault in the network."""
        alice: dict[str, Any] = {"user": "alice", "password": "secret"}
        self.assertEqual(self.outcome(Guarded(**alice)), "well")
        self.assertEqual(self.outcome(Guarded(user="alice", password="wrong")), "AuthenticationFailed")
        self.assertEqual(self.outcome(Guarded(user="bob", password="secret")), "AuthenticationFailed")
        self.assertEqual(self.outcome(Guarded(**alice, mechanism="SCRAM-SHA-512")), "AuthenticationFailed")
        self.assertEqual(self.outcome(Guarded(**alice, mechanism="PLAIN")), "AuthenticationFailed", "without TLS")
        self.assertEqual(self.outcome(Guarded(**alice, mechanism="MD5")), "AuthenticationFailed")
        self.assertEqual(self.outcome(Guarded()), "AuthenticationRequired")
        self.assertEqual(self.outcome(World(**alice)), "AuthenticationDisabled")

    def test_a_lost_connection_with_a_certificate(self) -> None:
        """If this fails, a client with a certificate stops for lack of credentials when it loses a new connection."""
        anonymous, certified = Guarded(), Guarded()
        anonymous.secure = certified.secure = True
        probed: set[object] = set()

        def lose_the_first_request(link: FakeLink, request: wire.Request) -> bool:
            if request.api_key == Api.SaslHandshake:
                probed.add(link.address)
            if link.address in probed:
                certified.welcome[link] = 1
            return certified._guard(link, request)

        certified.on_request = lose_the_first_request
        self.assertEqual((self.outcome(anonymous), self.outcome(certified)), ("AuthenticationRequired", "well"))

    def test_wrong_while_a_node_is_down(self) -> None:
        """If this fails, a program tries its wrong password until all programs of its user on that machine have to
        wait."""
        world = Guarded(user="alice", password="wrong")
        world.down.add(world.nodes[1])
        self.assertEqual(self.outcome(world), "AuthenticationFailed")
        self.assertLessEqual(len(world._logins), 2, "once at each node that answers")

    def test_a_broker_that_asks_for_too_much(self) -> None:
        """If this fails, a broker can keep a client computing for seconds, at every connection."""
        self.assertEqual(connection.MAX_ITERATIONS, 100_000)
        self.patch(connection, "MAX_ITERATIONS", 5000)
        self.assertEqual(self.outcome(Guarded(5001, user="alice", password="secret")), "AuthenticationFailed")

    def test_again_before_the_end(self) -> None:
        """If this fails, a client loses its connections every hour, and the records on their way are sent twice."""
        world = Guarded(lifetime_s=100, user="alice", password="secret")
        self.assertEqual(self.outcome(world), "well")
        world.run(300)
        self.assertEqual(self.outcome(world), "well")
        self.assertEqual([count >= 3 for link, count in world.welcome.items() if link.open], [True])

    def test_the_password_is_not_shown(self) -> None:
        """If this fails, a password stands in the program's log, with the settings of its client."""
        self.assertNotIn("secret", repr(Guarded(user="alice", password="secret").core.settings))
