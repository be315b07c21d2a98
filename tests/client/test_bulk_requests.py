"""Requests in which each row succeeds or fails by itself."""

from types import SimpleNamespace

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.administration.bulk_requests import send_rows
from nebula.client.core.connections.apis import CREATE_TOPICS
from nebula.errors import ClientError, InvalidConfig, NoSuchTopic
from nebula.wire import errors

TIER = "quick"


class ScriptedCluster:
    """Responds to each row with the next of its error codes, and retries once."""

    def __init__(self, codes):
        self.codes, self.requests = codes, []

    async def any_node(self, _api_key, body, _deadline):
        self.requests.append(names := [row["name"] for row in body["topics"]])
        rows = [{"name": name, "error_code": self.codes[name].pop(0)} for name in reversed(names)]
        return SimpleNamespace(body={"topics": rows})

    async def retried(self, _what, attempt, _deadline):
        try:
            await attempt()
        except ClientError:
            await attempt()

    def send(self):
        rows = {name: {"name": name} for name in self.codes}
        return Deferred.fromCoroutine(send_rows(self, CREATE_TOPICS, "topics", rows, {}, "creating", 1.0))


class SendRowsTests(SynchronousTestCase):
    def test_only_transient_failures_are_retried(self):
        """If this failed, a finished row would be repeated, or a row would get the outcome of another."""
        codes = {
            "done": [0],
            "late": [errors.NOT_CONTROLLER, 0],
            "wrong": [errors.INVALID_CONFIG],
            "gone": [errors.UNKNOWN_TOPIC_OR_PARTITION],
        }
        cluster = ScriptedCluster(codes)
        outcomes = self.successResultOf(cluster.send())
        self.assertEqual([type(outcomes[name]) for name in codes], [dict, dict, InvalidConfig, NoSuchTopic])
        self.assertEqual(cluster.requests, [[*codes], ["late"]])

    def test_a_row_without_a_final_response_fails_the_request(self):
        """If this failed, a change whose outcome is unknown would count as made."""
        self.failureResultOf(ScriptedCluster({"done": [0], "late": [errors.NOT_CONTROLLER] * 2}).send(), ClientError)
