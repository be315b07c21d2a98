"""Requests that do not wait for each other's round trips. A node that stays silent shows what is sent meanwhile."""

from scramp import ScramMechanism

from nebula.client.core.connections import apis
from nebula.client.core.consuming.offsets import LATEST, list_offsets
from nebula.errors import AuthenticationFailed
from nebula.levels import LEVEL_FEATURE, NEWEST
from nebula.model import TopicPartition
from nebula.wire import API_VERSIONS, errors
from tests.client.scripted import SILENCE, ScriptedCase

TIER = "quick"

SCRAM = {"user": "bob", "password": "secret"}


class LookupTests(ScriptedCase):
    def test_all_leaders_are_asked_at_once(self):
        """If this failed, a consumer's start would take a round trip, and a new connection, for each leader."""
        self.begin(nodes=3, partitions=3)
        self.result(self.client.describe_topic("stars", offsets=False))
        self.always(apis.LIST_OFFSETS, SILENCE)
        requested = {TopicPartition("stars", number): LATEST for number in range(3)}
        lookup = self.world.loop.spawn(list_offsets(self.core.cluster, requested, self.world.loop.now + 10))
        self.world.run(0.2)
        self.assertEqual(len(self.sent(apis.LIST_OFFSETS)), 3)
        lookup.cancel()


class PipelinedAuthenticationTests(ScriptedCase):
    def begin_with(self, settings, is_nebula=True):
        self.begin(**settings)
        self.world.secure = True
        self.world.features = {LEVEL_FEATURE: NEWEST} if is_nebula else {}

    def connect(self, purpose):
        connection = self.core.cluster.connection(self.world.nodes[1], purpose)
        self.world.run(0.2)
        return connection

    def accept_scram(self):
        mechanism = ScramMechanism()
        server = mechanism.make_server(lambda _user: mechanism.make_auth_info("secret", iteration_count=4096))

        def first(body):
            server.set_client_first(bytes(body["auth_bytes"]).decode())
            return {"auth_bytes": server.get_server_first().encode()}

        def final(body):
            server.set_client_final(bytes(body["auth_bytes"]).decode())
            return {"auth_bytes": server.get_server_final().encode()}

        self.respond(apis.SASL_HANDSHAKE, {})
        self.respond(apis.SASL_AUTHENTICATE, first, final)

    def test_only_scram_with_nebula_is_pipelined(self):
        """If this failed, a password would be sent before the mechanism is accepted,
        or a broker would get requests that it need not expect."""
        cases = (SCRAM, True, 1), (SCRAM, False, 0), ({**SCRAM, "mechanism": "PLAIN"}, True, 0)
        for settings, is_nebula, tokens in cases:
            self.begin_with(settings, is_nebula)
            self.respond(apis.SASL_HANDSHAKE, SILENCE)
            self.respond(apis.SASL_AUTHENTICATE, SILENCE)
            self.connect("first")
            self.assertEqual(len(self.sent(apis.SASL_AUTHENTICATE)), tokens)

    def test_a_later_connection_does_not_wait_for_the_versions(self):
        """If this failed, each connection of a consumer would cost two more round trips."""
        self.begin_with(SCRAM)
        for purpose in "first", "second":
            self.accept_scram()
            self.assertTrue(self.connect(purpose).usable)
        for api in API_VERSIONS, apis.SASL_HANDSHAKE, apis.SASL_AUTHENTICATE:
            self.respond(api, SILENCE)
        self.assertFalse(self.connect("third").usable)
        self.assertEqual(len(self.sent(apis.SASL_AUTHENTICATE)), 5)

    def test_a_later_connection_is_refused(self):
        """If this failed, a connection would count as authenticated because an earlier one was."""
        self.begin_with(SCRAM)
        self.accept_scram()
        self.connect("first")
        self.respond(apis.SASL_HANDSHAKE, {})
        self.respond(apis.SASL_AUTHENTICATE, {"error_code": errors.SASL_AUTHENTICATION_FAILED})
        self.assertIsInstance(self.connect("second").closed, AuthenticationFailed)
