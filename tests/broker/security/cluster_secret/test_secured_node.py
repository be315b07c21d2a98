"""`NodeSecurity` of n1: its start, join tokens, orders, new secrets, and the way from an open to a secured cluster."""

from pathlib import Path
from types import SimpleNamespace
from unittest import mock
from unittest.mock import Mock

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.calls.errors import PeerGone
from nebula.broker.control.change_refusals import ConfigRefused
from nebula.broker.control.identity import Identity
from nebula.broker.kafka.connection import ANONYMOUS
from nebula.broker.lifecycle.operations import OrderRequest, ReportRequest
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.broker.security.cluster_secret import calls, node_security
from nebula.broker.security.cluster_secret.distrust_check import GRACE_PERIOD_S
from nebula.broker.security.cluster_secret.node_security import NodeSecurity, secure_start
from nebula.broker.security.trust.secret import Secret, admin_password, generate_next_secret, write_secrets
from nebula.broker.security.trust.stage import SecurityStage
from nebula.broker.security.trust.token import digest_of
from nebula.broker.settings import NodeSettings
from nebula.cluster.state import ClusterState
from tests.support.simulator.calls import calls_through
from tests.support.simulator.disk import SimulatedDisk

TIER = "quick"

OLD, NEW = Secret(b"0123456789abcdef" * 4), Secret(b"1-" + b"fedcba9876543210" * 4)
OPEN, READY, SPEAKS, CLOSED = SecurityStage


class Connections(list):
    closed = ""


class SecuredCase(SynchronousTestCase):
    def start(self, cluster="", **changes):
        """Start a node with a secret. With `cluster`, it has been a member of that open cluster."""
        folder = Path(self.mktemp())
        folder.mkdir()
        self.path = str(folder / "given")
        write_secrets(self.path, [OLD])
        settings = NodeSettings(**{"node": "n1", "secret_file": self.path, "data_dir": str(folder), **changes})
        disk = SimulatedDisk()
        disk.makedirs("/d")
        self.identity = Identity(disk, "/d/identity.json", "n1", "disk")
        self.identity.cluster = cluster
        self.listeners, self.gossip, self.clock = Mock(gossip=("127.0.0.1", 5001)), Mock(), Clock()
        self.trust, self.password = secure_start(settings, self.identity, self.listeners)
        self.stages, self.linked, self.leader, self.sent, self.responses = (
            {"n2": CLOSED, "n3": CLOSED},
            {},
            "n1",
            [],
            [],
        )
        self.peers = Mock(
            peer_calls=calls_through(self.send),
            reactor=self.clock,
            stage_of=self.stages.get,
            hellos=self.linked.copy,
            up=self.linked.get,
        )
        nodes = {f"n{number}": SimpleNamespace(node_id=number) for number in (1, 2, 3)}
        self.view = SimpleNamespace(
            caught_up=True,
            state=SimpleNamespace(nodes=nodes, access=ClusterState().access),
            leader=lambda _group: (self.leader, 1),
            finalized=lambda _level: True,
            submit=lambda command: succeed(self.view.state.access.apply(command)),
        )
        self.authenticator = Mock(
            wall_ms=int,
            is_required=Authorizer(self.view, settings, self.identity, None).enabled,
            first_with=lambda passwords: self.password in passwords,
            replace_first=lambda _found, new: setattr(self, "password", new),
        )
        self.clients = Mock(connections=Connections())
        self.patch(node_security, "monotonic", self.clock.seconds)
        self.security = NodeSecurity(
            settings=settings,
            identity=self.identity,
            listeners=self.listeners,
            trust=self.trust,
            peers=self.peers,
            gossip=self.gossip,
            view=self.view,
            authenticator=self.authenticator,
            clients=self.clients,
        )

    def send(self, name, call, _params):
        self.sent.append((name, call))
        return self.responses.pop() if self.responses else Deferred()

    def order(self, name, argument, value="", certificate="TLS"):
        order = next(operation for operation in self.security.operations() if operation.name == f"{name}/")
        request = order.parse(OrderRequest(argument, value, Mock(connection=Mock(certificate=certificate))))
        self.assertEqual(order.subjects(request), [argument], "the audit log must not get the value")
        return order.run(request)

    def refusal(self, *order):
        return self.failureResultOf(self.order(*order), ConfigRefused).getErrorMessage()

    def use(self, *secrets):
        write_secrets(self.path, secrets)
        self.security.tick()

    def report(self, *keys):
        report = self.security.security_report(ReportRequest("", SimpleNamespace(client_id="doctor")))
        return [report[key] for key in keys]


class StartTests(SecuredCase):
    def test_who_must_authenticate(self):
        """If this failed, a new secured cluster would admit anyone, or an open one would lock out its peers and
        clients."""
        for changes, stage, is_required in (
            ({}, CLOSED, True),
            ({"cluster": "c"}, READY, False),
            ({"cluster": "c", "auth": "on"}, READY, True),
        ):
            self.start(**changes)
            self.assertEqual(self.report("stage", "guarded", "first_login"), [stage, is_required, True])
            self.assertEqual((self.identity.secured, self.password), (stage is CLOSED, admin_password(OLD)))
            self.assertEqual(self.listeners.secure.call_args.kwargs["plain_too"], not is_required)
        self.start(auth="off")
        self.assertTrue(self.identity.cluster_requires_auth, "a new node does not know its cluster's state yet")
        self.start(client_tls="off")
        self.listeners.secure.assert_not_called()

    def test_an_open_node(self):
        """If this failed, a node without a secret would accept orders about it, or report that it is secured."""
        self.start(secret_file="")
        self.assertEqual(self.report("stage", "guarded", "first_login"), [OPEN, False, False])
        for name in "invite", "revoke", "rotate":
            self.failureResultOf(self.order(name, "id"), ConfigRefused)
        self.assertEqual(list(self.successResultOf(self.security.invited({}))), ["error"])

    def test_the_changeover_waits_for_all_nodes(self):
        """If this failed, a node would reject a peer that has no secret yet, or stay open indefinitely."""
        self.start(cluster="c")
        for self.view.caught_up, self.stages["n3"], expected in (
            (False, CLOSED, READY),
            (True, OPEN, READY),
            (True, READY, SPEAKS),
            (True, READY, SPEAKS),
            (True, SPEAKS, CLOSED),
            (True, CLOSED, CLOSED),
        ):
            self.security.tick()
            self.assertEqual(self.report("stage", "without"), [expected, ["n3"] * (self.stages["n3"] is OPEN)])
            self.assertEqual((self.identity.secured, self.peers.recheck_trust.called), (expected is CLOSED,) * 2)
        self.assertEqual(self.peers.greet_again.call_count, 2)

    def test_open_clients_are_counted(self):
        """If this failed, `doctor` would advise requiring authentication while clients without it are connected."""
        self.start()
        for address, client_id, certificate, principal in (
            ("plain", "app", None, "User:a"),
            ("anonymous", "app", "TLS", ANONYMOUS),
            ("secured", "app", "TLS", "User:a"),
            ("own", "doctor", None, ANONYMOUS),
            ("probe", None, None, ANONYMOUS),
        ):
            self.clients.connections.append(
                Mock(address=address, client_id=client_id, certificate=certificate, principal=principal)
            )
        self.assertEqual(self.report("open_clients", "from"), [2, ["anonymous", "plain"]])

    def test_an_open_port_is_logged(self):
        """If this failed, a node would be open to other machines or users without a warning."""
        for changes, text in (
            ({"host": "0.0.0.0", "auth": "on"}, ""),
            ({"secret_file": ""}, ""),
            ({"host": "0.0.0.0", "cluster": "c"}, "has full access"),
            ({"host": "0.0.0.0", "secret_file": "", "insecure": True}, "is not secured"),
            ({"secret_file": "", "auth": "on", "cluster": "c"}, "any user of this machine"),
        ):
            with capturedLogs() as events:
                self.start(**changes)
            self.assertEqual([text in formatEvent(event) for event in events], [True] * bool(text), changes)

    def test_peers_are_served(self):
        """If this failed, a node would take no part in a rotation that another one has begun."""
        self.start()
        self.security.serve_peers()
        self.listeners.trust.former = "PEM"
        for call, params, expected in (
            (calls.try_writing_secrets, None, ""),
            (calls.get_cross_signed_certificates, None, "PEM"),
            (calls.rotate_secret, ["n2", NEW.reveal(), [], 1], 1),
        ):
            self.assertEqual(self.successResultOf(self.peers.peer_calls.answer(call.name, params)), expected)
        self.listeners.trust.former, self.linked["n2"] = "", {}
        self.security.tick()
        self.assertIn(("n2", calls.get_cross_signed_certificates.name), self.sent)


class OrderTests(SecuredCase):
    def join(self, token_id="id", secret="token", claim="own"):
        request = {"id": token_id, "secret": secret, "node": "n4", "claim": claim}
        return self.successResultOf(self.security.invited(request)).get("secrets")

    def test_the_order_names_the_number_of_nodes(self):
        """If this failed, a token would admit more nodes than its creator has asked for, or fewer."""
        self.start()
        for suffix, expected in (("", 1), (" 2", 2)):
            self.successResultOf(self.order("invite", "id", digest_of("token") + suffix))
            self.assertEqual(sum(bool(self.join(claim=claim)) for claim in "abc"), expected)
        self.view.submit = lambda _command: fail(PeerGone())
        self.assertIsNone(self.join(claim="a"))

    def test_only_a_valid_token_gets_the_secret(self):
        """If this failed, anyone could join, also with a revoked token or with the digest that nodes store."""
        self.start()
        self.assertIn("not the digest", self.refusal("invite", "id", "short"))
        for token_id in ("id", "revoked"):
            self.successResultOf(self.order("invite", token_id, digest_of("token")))
        self.successResultOf(self.order("revoke", "revoked"))
        self.assertEqual(self.join(), [OLD.reveal()])
        self.assertEqual([self.join("other"), self.join("revoked"), self.join(secret=digest_of("token"))], [None] * 3)
        self.use(OLD, NEW)
        self.assertIsNone(self.join())
        self.assertIn("rotation is in progress", self.refusal("invite", "id", digest_of("token")))
        self.use(NEW)
        self.assertIsNone(self.join())

    def test_refused_rotations(self):
        """If this failed, a secret would be weak or sent in plaintext, or a mistyped ID would expel nobody."""
        self.start(cluster="c")
        self.assertIn("still being secured", self.refusal("rotate", "", NEW.reveal()))
        self.start()
        self.assertIn("not generated", self.refusal("rotate", "", "weak"))
        self.assertIn("plaintext", self.refusal("rotate", "", NEW.reveal(), None))
        for node_id in ("1", "4"):
            self.assertIn("not the id of another node", self.refusal("rotate", node_id, NEW.reveal()))
        self.assertEqual((self.trust.secrets, self.sent), ((OLD,), []))

    def test_a_rotation_expels_the_named_node(self):
        """If this failed, the wrong node would be expelled, or the command would report the end too early."""
        self.start()
        self.responses = [fail(PeerGone()), fail(PeerGone())]
        self.successResultOf(self.order("rotate", "3", NEW.reveal()))
        self.assertEqual(self.sent, [("n3", "expelled"), ("n2", "rotate")])
        self.assertEqual(
            self.report("secret", "accepts", "number", "waits"), [OLD.name, [NEW.name], 1, {"n1": "", "n2": ""}]
        )
        for self.view.caught_up, expected in ((False, []), (True, [("n2", "rotate")])):
            self.security.tick()
            self.assertEqual((self.sent[2:], self.trust.secrets), (expected, (OLD, NEW)))

    def test_the_secret_is_not_relayed(self):
        """If this failed, an expelled node could read the new secret while it relays a call."""
        relayed = []
        sender = calls_through(lambda *_call: Deferred())
        sender._transport.call = lambda *call: relayed.append(call) or Deferred()
        sender.ask("n2", calls.rotate_secret, "n1", NEW.reveal(), [], 1)
        self.assertEqual(relayed, [])


class NewSecretTests(SecuredCase):
    def test_everything_derived_is_replaced(self):
        """If this failed, the old secret would keep a peer link, gossip, a certificate or a token session alive."""
        self.start()
        self.use(NEW)
        self.assertEqual(self.trust.secrets, (NEW,))
        self.gossip.seal.use.assert_called_once_with([NEW.derive("gossip")])
        self.listeners.use.assert_called_once_with((NEW,))
        self.peers.recheck_trust.assert_called_once_with()
        self.authenticator.credentials_changed.assert_called_once_with()
        self.use(Secret(b"weak"))
        self.assertEqual(self.trust.secrets, (NEW,))

    def test_the_first_password_follows(self):
        """If this failed, the old secret would still give access as `admin` after the rotation is reported as
        finished."""
        self.start()
        self.leader = "n2"
        self.use(NEW)
        self.assertEqual(
            (self.password, self.report("waits")), (admin_password(OLD), [{"n1": "the password of admin"}])
        )
        self.leader = "n1"
        for _ in range(2):
            self.security.tick()
        self.assertEqual((self.password, self.report("waits")), (admin_password(NEW), [{}]))

    def test_a_chosen_password_stays(self):
        """If this failed, a rotation would replace the password that an operator has set."""
        self.start()
        self.password = "chosen"
        self.use(NEW)
        self.assertEqual((self.password, self.report("waits", "first_login")), ("chosen", [{}, False]))

    def test_a_removed_client_ca_ends_sessions(self):
        """If this failed, the clients of a removed authority would stay connected."""
        self.start()
        self.security.tick()
        self.listeners.tick.assert_called_once_with()
        self.listeners.trust.on_client_ca_removed()
        self.authenticator.client_ca_removed.assert_called_once_with()

    def test_only_a_majority_distrusts(self):
        """If this failed, one expelled node could make the others refuse their clients,
        or would keep serving its own."""
        for lost, linked, expected in (
            ({"n2", "n3"}, {}, True),
            ({"n2", "n9"}, {}, False),
            ({"n2", "n3"}, {"n4": {}}, False),
        ):
            self.start()
            self.trust.lost = lost
            self.linked.update(linked)
            for _ in range(2):
                self.security.tick()
                self.clock.advance(GRACE_PERIOD_S)
            self.assertEqual(
                (bool(self.clients.connections.closed), self.clients.close_all.called), (expected, expected)
            )

    def test_the_last_step_of_a_rotation(self):
        """If this failed, the old secret would still be accepted, because the one in use has not changed."""
        self.start()
        self.use(OLD, NEW)
        self.assertEqual(self.password, admin_password(OLD))
        self.use(NEW, OLD)
        self.peers.recheck_trust = lambda: self.sent.append(self.trust.secrets)
        self.use(NEW)
        self.assertEqual(self.sent, [(NEW,)])

    def test_the_first_password_follows_two_rotations(self):
        """If this failed, the password of an old secret would stay valid."""
        self.start()
        for self.leader, secret in (("n2", NEW), ("n1", generate_next_secret([9]))):
            self.use(secret)
        self.assertEqual(self.password, admin_password(secret))

    def test_a_restart_keeps_the_cluster_closed(self):
        """If this failed, a secured node would accept plaintext after a restart."""
        self.start()
        self.identity.cluster = "c"
        settings = NodeSettings(node="n1", secret_file=self.path, client_ca="ca.pem")
        write_secrets(self.path, [NEW, OLD])
        trust, password = secure_start(settings, self.identity, self.listeners)
        self.assertEqual((trust.stage, password), (CLOSED, admin_password(NEW)))
        self.listeners.secure.assert_called_with((NEW, OLD), settings.host, "ca.pem", plain_too=False, kept=mock.ANY)

    def test_no_rotation_before_the_last_stage(self):
        """If this failed, the new secret could travel over a plaintext link."""
        self.start()
        self.trust.stage = SPEAKS
        self.assertIn("still being secured", self.refusal("rotate", "", NEW.reveal()))
