"""Password checks under overload: authentication waits, and no correct password is reported as wrong."""

from base64 import b64encode
from types import SimpleNamespace

from twisted.internet.defer import CancelledError
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.admin.console_users import ConsoleUsers
from nebula.broker.security.clients.authentication import EACH
from nebula.broker.security.clients.passwords import credential
from nebula.wire import errors
from tests.broker.security.clients.client import AUTHENTICATE, LoginClient, request, use_fast_hashing
from tests.support.simulator.broker import ManualBroker
from tests.support.simulator.threads import JobsAtOnce

TIER = "quick"


class QueueTests(SynchronousTestCase):
    def setUp(self):
        use_fast_hashing(self)
        self.node = ManualBroker(auth="on")
        self.node.submit(*(credential(user, "secret") for user in ("alice", "bob", "carol")))
        self.jobs, self.hashes = [], 0
        self.node.broker.checks._jobs = SimpleNamespace(run=lambda *job: self.jobs.append(job))

    def run_job(self):
        self.hashes += 1
        JobsAtOnce().run(*self.jobs.pop(0))
        for _ in range(3):
            self.node.run()

    def log_in(self, user, password="secret", address="10.0.0.3"):
        client = LoginClient(self.node, address, tls=True)
        client.choose("PLAIN")
        client.connection.dataReceived(request(AUTHENTICATE, 2, {"auth_bytes": f"\0{user}\0{password}".encode()}))
        return client

    def code(self, client):
        """The error code of a login; None while it waits."""
        responses = client.send()
        return wire.decode_response(AUTHENTICATE, 2, memoryview(responses[0]))[1]["error_code"] if responses else None

    def finish(self, clients):
        for _ in clients:
            self.run_job() if self.jobs else self.node.run()
        return [self.code(client) for client in clients]

    def test_a_storm_of_right_passwords(self):
        """If this failed, a node's restart would tell clients that their passwords are wrong, or take minutes."""
        clients = [self.log_in(user) for user in ("alice", "bob") * 75]
        self.assertEqual((set(self.finish(clients)), self.hashes), ({0}, 2))

    def test_addresses_take_turns(self):
        """If this failed, a flood of logins from one machine would keep all others out."""
        for number in range(20):
            self.log_in(f"guess{number}", address="10.0.0.9")
        client = self.log_in("alice")
        for _ in range(3):
            self.run_job()
        self.assertEqual(self.code(client), 0)

    def test_waiting_guesses_are_locked_out(self):
        """If this failed, guesses that arrive together would all be tested."""
        clients = [*(self.log_in("alice", f"guess{number}") for number in range(3 * EACH)), self.log_in("alice")]
        self.assertEqual((set(self.finish(clients)), self.hashes), ({errors.SASL_AUTHENTICATION_FAILED}, EACH))

    def test_only_the_current_password_is_remembered(self):
        """If this failed, a wrong or replaced password would be accepted after one successful login."""
        self.assertEqual(self.finish([self.log_in("alice")]), [0])
        self.assertEqual(self.finish([self.log_in("alice", "other")]), [errors.SASL_AUTHENTICATION_FAILED])
        self.node.submit(credential("alice", "new"))
        self.assertEqual(self.node.broker.checks._verified, {})
        clients = [self.log_in("alice"), self.log_in("alice", "new")]
        self.assertEqual(self.finish(clients), [errors.SASL_AUTHENTICATION_FAILED, 0])

    def test_a_closed_connection_leaves_the_queue(self):
        """If this failed, clients that connect and leave would make the queue grow without a limit."""
        running, waiting, staying = (self.log_in(user) for user in ("alice", "bob", "carol"))
        running.connection.connectionLost()
        waiting.connection.connectionLost()
        users = ConsoleUsers(self.node.broker.authorizer, self.node.broker.authenticator)
        over_http = users.prove(f"Basic {b64encode(b'bob:secret').decode()}", "10.0.0.4")
        over_http.cancel()
        self.failureResultOf(over_http, CancelledError)
        self.run_job()
        self.run_job()
        self.assertEqual((self.code(staying), self.jobs), (0, []))
