"""The sums, warnings and refusals that the operator of a queue gets from the client."""

import json
from collections import Counter

from nebula.client.core.administration.groups import GroupCalls
from nebula.client.core.connections import apis
from nebula.client.core.jobs.queue import member
from nebula.client.core.jobs.queue.member import ShareGroupConsumer
from nebula.errors import NotAuthorised, UnsupportedByBroker
from nebula.errors.client import from_kafka
from nebula.levels import LEVEL_FEATURE, OLDEST, OLDEST_VERSION
from nebula.model import TopicPartition
from nebula.wire import errors
from tests.client.scripted import ScriptedCase, config_response, produced
from tests.client.scripted_queue import QueueCase
from tests.client.test_resend_decisions import ResendCase

TIER = "quick"


class ListingTests(ScriptedCase):
    def test_the_sums_follow_the_selection(self):
        """If this failed, a list of some jobs would come with the errors of others."""
        sums = [("retrying", "HTTP 503"), ("retrying", "HTTP 404"), ("dead", "HTTP 404")]
        rows = [{"state": state, "jobs": 1, "error": error, "filter": "=" + error} for state, error in sums]
        page = {"rows": [], "next": None, "incomplete": None, "counts": {}, "errors": rows}
        page |= {"ready_is_exact": True, "keys": [], "keys_incomplete": None}
        self.always(apis.DESCRIBE_CONFIGS, config_response("jobs", json.dumps(page)))
        for selection, expected in (({}, sums), ({"error": "404"}, sums[1:]), ({"state": "dead"}, sums[2:])):
            found = self.result(self.client.list_jobs("g", **selection)).errors
            self.assertEqual([(each.state, each.error) for each in found], expected)


class LevelTests(ScriptedCase):
    def test_kafka_cannot_pause(self):
        """If this failed, a pause would seem to work with a broker that ignores it."""
        self.fails(UnsupportedByBroker, self.client.pause_group("g"), "only Nebula")

    def test_an_older_node_is_refused(self):
        """If this failed, a node of an unsupported release would ignore parts of a request."""
        self.world.features = {LEVEL_FEATURE: OLDEST - 1}
        self.fails(UnsupportedByBroker, self.client.topics(), f"before {OLDEST_VERSION}")

    def test_the_oldest_node_is_used(self):
        """If this failed, applications could not be upgraded before the nodes."""
        self.world.features = {LEVEL_FEATURE: OLDEST}
        self.assertIsInstance(self.result(self.client.topics()), list)

    def test_backups_and_mirrors_use_an_older_node(self):
        """If this failed, the data of an older cluster could not be copied."""
        self.world.features = {LEVEL_FEATURE: OLDEST - 1}
        self.client._core.cluster.accepts_older_nodes = True
        self.assertIsInstance(self.result(self.client.topics()), list)

    def test_the_remedy_is_given_once(self):
        """If this failed, a message would repeat its advice, or lose its reason."""
        for advice in ("Upgrade all nodes, then run `nebula upgrade`.", "When all run 0.6, run `nebula upgrade`", ""):
            text = str(from_kafka(errors.INVALID_CONFIG, f"NEB-1111 Too low for a.b. {advice}".strip()))
            self.assertEqual((text.count("Too low for a.b. "), text.count("`nebula upgrade`")), (1, 1), text)


class BacklogTests(QueueCase):
    def test_retries_are_no_backlog(self):
        """If this failed, a worker would advise skipping its group's retries."""

        async def lag_by_topic(_member):
            return Counter(lags.pop(0))

        self.patch(ShareGroupConsumer, "_lag_by_topic", lag_by_topic)
        for retries, warnings in (("retry.g", 1), ("stars", 0)):
            self.begin()
            lags = [{}, {"stars": 5}]
            self.patch(member, "retry_topic", lambda _group, name=retries: name)
            self.result(self.result(self.client.consume("stars", group="g", protocol="share")).poll(timeout=1))
            self.assertEqual(self.warnings("starts at the beginning"), warnings)


class ResendTests(ResendCase):
    def test_a_refusal_names_the_acl_of_the_group(self):
        """If this failed, an administrator would not learn that the retry topic has its group's permissions."""

        async def offsets(_calls, _group, _deadline):
            return {TopicPartition("retry.g", 0): 0}

        self.begin(user="bob", password="secret", mechanism="PLAIN")
        self.world.secure = True
        self.always(apis.SASL_HANDSHAKE, {"mechanisms": ["PLAIN"]})
        self.always(apis.SASL_AUTHENTICATE, {})
        self.patch(GroupCalls, "offsets", offsets)
        self.world.topic("retry.g")
        self.append(b"job", topic="dead", headers=[("dead.topic", b"stars"), ("dead.group", b"g")])
        self.always(apis.PRODUCE, produced(errors.TOPIC_AUTHORIZATION_FAILED, "retry.g"))
        self.fails(NotAuthorised, self.resend(group="g"), "can allow it with: nebula acl add bob read group g.")
