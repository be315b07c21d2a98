"""Retries, refusals and completion of the console's Kafka requests."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import ANY, Mock

from twisted.internet.defer import Deferred, TimeoutError, fail, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin.internal_calls import RETRY_TIMEOUT_S, InternalCalls
from nebula.broker.admin.tables import BadRequest
from nebula.broker.calls.errors import OtherTerm, PeerGone
from nebula.wire import errors
from tests.broker.http.nodes import ALICE

TIER = "quick"


class InternalCallTests(SynchronousTestCase):
    def status(self, *outcomes, api="DeleteGroups", **body):
        """The HTTP status after attempts that end with these exceptions, responses, or error codes in a second row."""
        clock, remaining = Clock(), iter(outcomes)

        def dispatch(_request, caller):
            self.assertEqual((caller.principal, caller.host), (ALICE.principal, ALICE.host))
            outcome = next(remaining, outcomes[-1])
            if isinstance(outcome, int):
                outcome = {"results": [{"rows": [{"error_code": code}]} for code in (errors.NONE, outcome)]}
            return fail(outcome) if isinstance(outcome, Exception) else succeed(outcome)

        calls = InternalCalls(None, clock, SimpleNamespace(dispatch=dispatch))
        deferred = Deferred.fromCoroutine(calls.run(api, body, ALICE, "results.rows"))
        clock.pump([RETRY_TIMEOUT_S / 4] * 4)
        return self.successResultOf(
            deferred.addCallbacks(lambda _: 200, lambda failure: failure.trap(BadRequest) and failure.value.status)
        )

    def test_any_error_fails_the_action(self):
        """If this failed, a refused change would be reported as done."""
        for outcome, status in (
            (errors.NONE, 200),
            (errors.NON_EMPTY_GROUP, 409),
            (errors.GROUP_AUTHORIZATION_FAILED, 403),
            (errors.TOPIC_AUTHORIZATION_FAILED, 403),
            (errors.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, 403),
            ({"error_code": errors.CLUSTER_AUTHORIZATION_FAILED, "results": []}, 403),
        ):
            self.assertEqual(self.status(outcome), status, outcome)
        self.assertEqual(self.status(errors.NONE, api="DeleteRecords"), 400)

    def test_transient_errors_are_retried_until_the_timeout(self):
        """If this failed, an election would fail an action, or an outage would keep it waiting indefinitely."""
        for outcome in (
            errors.COORDINATOR_LOAD_IN_PROGRESS,
            errors.COORDINATOR_NOT_AVAILABLE,
            errors.NOT_COORDINATOR,
            errors.REQUEST_TIMED_OUT,
            errors.CONCURRENT_TRANSACTIONS,
            PeerGone("gone"),
            TimeoutError(),
            OtherTerm("moved"),
        ):
            self.assertEqual([self.status(outcome, outcome, errors.NONE), self.status(outcome)], [200, 503], outcome)

    def test_already_done_is_success_only_after_an_unknown_outcome(self):
        """If this failed, deleting a misspelt group would succeed during an election, or a real deletion fail."""
        for earlier, status in (
            ([], 409),
            ([errors.NOT_COORDINATOR], 409),
            ([OtherTerm("moved")], 409),
            ([errors.REQUEST_TIMED_OUT], 200),
            ([PeerGone("gone")], 200),
            ([TimeoutError(), errors.NOT_COORDINATOR, OtherTerm("moved")], 200),
        ):
            self.assertEqual(self.status(*earlier, errors.GROUP_ID_NOT_FOUND), status, earlier)
        self.assertEqual(self.status(TimeoutError(), errors.NON_EMPTY_GROUP), 409)
        self.assertEqual(
            self.status(TimeoutError(), errors.TOPIC_ALREADY_EXISTS, api="CreateTopics", validate_only=True), 409
        )

    def test_each_api_has_its_own_error_for_already_done(self):
        """If this failed, a reset of a missing group would succeed after a timeout, or a finished removal fail."""
        for api, code, status in (
            ("UnregisterBroker", errors.BROKER_ID_NOT_REGISTERED, 200),
            ("OffsetCommit", errors.GROUP_ID_NOT_FOUND, 409),
            ("CreateTopics", errors.UNKNOWN_TOPIC_ID, 409),
        ):
            self.assertEqual(self.status(TimeoutError(), code, api=api), status, api)

    def test_a_request_goes_to_the_coordinator_of_its_key(self):
        """If this failed, another coordinator would be asked, or waiting for one would count as an attempt."""
        topic = SimpleNamespace(partitions=[SimpleNamespace(group=100 + index) for index in range(7)])
        cluster = Mock(topic={"state": topic}.get, wait_until=lambda *_: succeed(None), live_leader=lambda _: (None, 1))
        cluster.ask_leader.return_value = succeed({"error_code": errors.GROUP_ID_NOT_FOUND})
        calls = InternalCalls(cluster, clock := Clock(), None)
        deferred = Deferred.fromCoroutine(
            calls.run("DeleteGroups", {}, ALICE, "", lambda: calls.coordinator("a", "state"))
        )
        cluster.live_leader = lambda _group: ("n2", 1)
        clock.advance(1)
        self.assertEqual(self.failureResultOf(deferred, BadRequest).value.status, 409)
        group = 100 + ord("a") % 7  # Java's hash code of the key
        cluster.ask_leader.assert_called_once_with(group, ANY, "DeleteGroups", {}, "User:alice", "127.0.0.1")
