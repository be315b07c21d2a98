"""The work of the admin APIs in one turn, with many topics, groups, ACLs, quotas and tokens."""

from functools import partial
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.kafka.rows import MAX_CONCURRENT_ROWS
from nebula.broker.process.turns import TIME_SLICE_S, Pace
from nebula.broker.security.trust.secret import Secret
from nebula.cluster.access.acls import AddRules, Operation, Pattern, Resource, Rule
from nebula.cluster.access.quotas import PRODUCED, AlterQuotas
from nebula.cluster.access.tokens import DelegationToken, MakeToken
from nebula.cluster.groups.records import TOPIC as GROUPS
from tests.broker.kafka.test_acls import ADMIN, ALL
from tests.support.simulator.broker import ManualBroker
from tests.support.work import growth, lines_run

TIER = "quick"
SECRET = Secret(b"0123456789abcdef" * 2)


def acl(name):
    return AddRules((Rule(ADMIN, "*", Operation.READ, Resource.TOPIC, Pattern.LITERAL, name, True),))


def quota(name):
    return AlterQuotas((("user", name),), ((PRODUCED, 1.0),))


def token(name):
    return MakeToken(DelegationToken(name, ADMIN, ADMIN, (), 0, 9000, 9000, SECRET.name))


def names(count):
    return [f"{number:04}" for number in range(count)]


def node_with(command, count):
    node = ManualBroker(auth="on")
    node.broker.tokens.secrets = lambda: (SECRET,)
    node.client.login = SimpleNamespace(may_have_tokens=True)
    for name in names(count):
        node.cluster.state.carry_out(command(name))
    return node


class LargeCountTests(SynchronousTestCase):
    def ask_in_turns(self, node, api, version, body, principal=ADMIN):
        """Return the decoded response, and the lines of Python in each turn."""
        responses, number = [], wire.NUMBERS[api]
        node.clock.calls.clear()

        def begin():
            done = node.ask(api, version, body, principal).addCallback(
                partial(wire.encode_response, number, version, 1)
            )
            done.addCallback(responses.append)
            node.run()

        turns = [lines_run(begin)]
        while node.clock.calls and not responses:
            turns.append(lines_run(lambda: (node.clock.turn(), node.run())))
        return wire.decode_response(number, version, memoryview(b"".join(responses[0]))[4:])[1], turns

    def test_listings(self):
        """If this failed, a listing would stall the node, lose rows between its slices, or change their order."""
        self.patch(Pace, "SLICE", 100)
        quotas = {"components": [], "strict": False}
        for command, api, body, field, name_of in (
            (acl, "DescribeAcls", ALL, "resources", lambda row: row["resource_name"]),
            (quota, "DescribeClientQuotas", quotas, "entries", lambda row: row["entity"][0]["entity_name"]),
            (token, "DescribeDelegationToken", {"owners": None}, "tokens", lambda row: row["token_id"]),
        ):
            self.ask_in_turns(node_with(command, 1), api, 1, body)  # compiles the encoders
            _, few = self.ask_in_turns(node_with(command, 40), api, 1, body)
            response, many = self.ask_in_turns(node_with(command, 400), api, 1, body)
            self.assertEqual(list(map(name_of, response[field])), names(400))
            self.assertLess(max(many), 1.5 * max(few), api)

    def test_listing_groups(self):
        """If this failed, a monitor that lists groups would stall the node, or miss some between the slices."""
        self.patch(Pace, "SLICE", 100)

        def listing(count, principal):
            node = ManualBroker(auth="on")
            node.create(GROUPS)
            for name in names(count):
                node.broker.groups.shard(name).share_group(name)
            rule = Rule("User:app", "*", Operation.DESCRIBE, Resource.GROUP, Pattern.PREFIXED, "00", True)
            node.cluster.state.carry_out(AddRules((rule,)))
            return self.ask_in_turns(node, "ListGroups", 4, {}, principal)

        listing(1, ADMIN)  # compiles the encoders
        for principal, shown in ((ADMIN, 800), ("User:app", 100)):
            (_, few), (response, many) = listing(80, principal), listing(800, principal)
            self.assertEqual(sorted(row["group_id"] for row in response["groups"]), names(shown))
            self.assertLess(max(many), 1.5 * max(few), principal)

    def test_one_more(self):
        """If this failed, each new quota or token would go through all others."""

        def prepare(command, count):
            node = node_with(command, count)
            check = partial(node.broker.produce_grants.revocations.check, ())
            check()
            return lambda: (node.cluster.state.carry_out(command("new")), check())

        for command in (quota, token):
            self.assertLess(growth(partial(prepare, command), 20), 1.1)

    def test_many_topics_in_one_request(self):
        """If this failed, all topics would be planned in one turn, or a short request would wait for a later one."""
        node, planned = node_with(acl, 0), []
        node.clock.turn_seconds = lambda: 2 * TIME_SLICE_S
        plan, turn = node.broker.topics.plan, node.clock.turn

        def plan_slowly(*arguments):
            planned[-1] += 1
            node.clock.rightNow += TIME_SLICE_S / 9.5
            return plan(*arguments)

        node.broker.topics.plan, node.clock.turn = plan_slowly, lambda: (planned.append(0), turn())
        shape = {"num_partitions": 1, "replication_factor": 1, "assignments": [], "configs": []}
        for expected in ([MAX_CONCURRENT_ROWS], [MAX_CONCURRENT_ROWS + 10, 10, 10, 5]):
            planned[:], topic_names = [0], names(sum(expected))
            body = {"topics": [{"name": name, **shape} for name in topic_names], "validate_only": True}
            response, turns = self.ask_in_turns(node, "CreateTopics", 5, body)
            self.assertEqual([row["name"] for row in response["topics"] if row["configs"]], topic_names)
            self.assertEqual(list(filter(None, planned)), expected)
        self.assertLess(max(turns[1:]), sum(turns[1:]) / 2, "the response is encoded in slices too")
