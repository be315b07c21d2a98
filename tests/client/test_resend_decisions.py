"""The dead letters that a resend trusts, and the offsets that it commits, on simulated time."""

from nebula.client.core.administration.acls import PATTERNS, Acl, acl_fields
from nebula.client.core.connections import apis
from nebula.errors import InvalidArgument, NoSuchTopic, NotAuthorised, NotLeader, ServerError
from nebula.records.letters import BROKER_PREFIX, CLIENT_PREFIX, MAX_CLOCK_SKEW_MS
from nebula.records.schedules import schedule_topic
from nebula.wire import errors
from tests.client.coordinator import Coordinator
from tests.client.scripted import USUAL, ScriptedCase, one_partition, one_row, produced
from tests.client.transactor import Transactor

TIER = "quick"


class ResendCase(ScriptedCase):
    def begin(self, access="write", time_ms=0, **settings):
        """The writer of the topic "dead" has this `access` to "stars", which has one record."""
        super().begin(topic_wait=0, **settings)
        self.world.topic("dead")
        self.groups = Coordinator(self.world)
        self.transactor = Transactor(self.world, self.groups)
        self.append(b"real", headers=[("own", b"real")], time_ms=time_ms)

        def acls(body):
            operation = "write" if body["resource_name_filter"] == "dead" else access
            return {"resources": [{"acls": [acl_fields(Acl("User:bob", operation, "topic"))]}]}

        self.always(apis.DESCRIBE_ACLS, acls)
        self.always(apis.DESCRIBE_SHARE, one_row(errors.GROUP_ID_NOT_FOUND))

    def letters(self, *values, offset=0, partition=0, key=None, topic="stars"):
        """None stands for a letter of the broker that has no copy of its job."""
        prefix = BROKER_PREFIX if values == (None,) else CLIENT_PREFIX
        facts = {"topic": topic, "partition": partition, "offset": offset}
        headers = [(prefix + name, str(fact).encode()) for name, fact in facts.items()]
        self.append(*values, topic="dead", key=key, headers=headers)

    def resend(self, **options):
        return self.client.resend_dead_letters("dead", **{"all_groups": "group" not in options, **options})

    def outcome(self):
        """The committed values, and the offset of the next letter."""
        return [value for _, value in self.transactor.committed], self.groups.offsets.get(("dead-resent", "dead", 0), 0)


class TrustTests(ResendCase):
    def test_trusted_letters(self):
        """If this failed, a genuine letter would stay, or go back with headers that its writer may not publish."""
        for access, value, options, expected in (
            ("write", b"changed", {}, b"changed"),
            ("describe", b"changed", {"allow": ["stars"]}, b"changed"),
            ("read", b"real", {}, b"real"),
            ("read", None, {}, b"real"),
            ("write", None, {}, b"real"),
        ):
            self.begin(access)
            self.letters(value)
            self.assertEqual(self.result(self.resend(**options)), ({"stars": 1}, 0))
            self.assertEqual((self.outcome(), bool(self.stored()[1].headers)), (([expected], 1), expected == b"real"))

    def test_untrusted_letters(self):
        """If this failed, a user could have the operator publish to a topic that the user may not write."""
        for access, value, fields in (
            ("describe", b"real", {}),
            ("describe", None, {}),
            ("read", b"changed", {}),
            ("read", b"real", {"key": b"changed"}),
            ("read", b"real", {"offset": 9}),
            ("read", b"real", {"offset": "none"}),
        ):
            self.begin(access)
            self.letters(value, **fields)
            for dry_run in (True, False):
                self.fails(NotAuthorised, self.resend(dry_run=dry_run, allow=["other"]))
            self.assertEqual(self.outcome(), ([], 0))

    def test_acls_that_cannot_be_read(self):
        """If this failed, any error would turn the check off, or a cluster without ACLs could not resend."""
        self.letters(b"a")
        self.respond(apis.DESCRIBE_ACLS, {"error_code": errors.SECURITY_DISABLED})
        self.assertEqual(self.result(self.resend(dry_run=True)), ({"stars": 1}, 0))
        self.respond(apis.DESCRIBE_ACLS, {"error_code": errors.UNKNOWN_SERVER_ERROR})
        self.fails(ServerError, self.resend())
        self.assertEqual(self.outcome(), ([], 0))

    def test_unknown_writers(self):
        """If this failed, a user who may not list ACLs would send a forged letter, or could not send a genuine one."""
        for value, options, expected in (
            (b"real", {}, b"real"),
            (None, {}, b"real"),
            (b"real", {"to": "other"}, b"real"),
            (b"changed", {}, None),
            (b"changed", {"allow": ["stars"]}, b"changed"),
            (None, {"to": "other"}, None),
            (None, {"to": "other", "allow": ["stars"]}, b"real"),
        ):
            self.begin()
            self.world.topic("other")
            self.always(apis.DESCRIBE_ACLS, {"error_code": errors.CLUSTER_AUTHORIZATION_FAILED})
            self.letters(value)
            if expected is None:
                self.fails(NotAuthorised, self.resend(**options), "may not describe the cluster")
            else:
                self.result(self.resend(**options))
            self.assertEqual(self.outcome(), ([expected], 1) if expected else ([], 0), (value, options))

    def test_job_that_is_gone(self):
        """If this failed, a record of a later topic, or the next one after compaction, would run in its place."""
        for time_ms, base, left in ((MAX_CLOCK_SKEW_MS, 0, 0), (MAX_CLOCK_SKEW_MS + 1, 0, 1), (0, 1, 1)):
            self.begin(time_ms=time_ms)
            self.world.logs["stars", 0].batches[0][:8] = base.to_bytes(8)
            self.letters(None)
            self.assertEqual((self.result(self.resend()).left, self.outcome()), (left, ([] if left else [b"real"], 1)))

    def test_each_target_is_checked_with_all_its_acls(self):
        """If this failed, a letter could reach a topic through another topic's ACLs, or despite a denial."""
        grant = Acl("User:bob", "write", "topic")
        for target, acls in (
            ("stars2", [grant, grant._replace(allow=False)]),
            ("stars2", [grant._replace(host="127.0.0.2")]),
            (schedule_topic("stars2"), [grant._replace(principal="User:bobby")]),
        ):
            self.begin()
            listed = ([grant], [grant], [grant], acls)
            self.respond(apis.DESCRIBE_ACLS, *({"resources": [{"acls": [*map(acl_fields, each)]}]} for each in listed))
            self.letters(b"a")
            self.letters(b"b", topic=target)
            self.fails(NotAuthorised, self.resend(dry_run=True), "offset 1 of dead-0")
            filters = [
                (body["resource_name_filter"], body["pattern_type_filter"]) for body in self.sent(apis.DESCRIBE_ACLS)
            ]
            self.assertEqual(filters, [(name, PATTERNS["match"]) for name in ("dead", "stars", "dead", "stars2")])

    def test_redirection_does_not_skip_the_check(self):
        """If this failed, a forged letter could copy a record of a topic that its writer may not read."""
        self.begin("describe")
        self.world.topic("other")
        self.letters(None)
        self.fails(NotAuthorised, self.resend(to="other", allow=["other"]))
        self.assertEqual(self.values("other"), [])


class OriginTests(ResendCase):
    def test_a_batch_is_read_once(self):
        """If this failed, a resend would take quadratic time, or compare a letter with another record."""
        self.begin("read")
        self.append(b"1", b"2", b"3")
        for offset in (2, 1, 3):
            self.letters(b"%d" % offset, offset=offset)
        self.assertEqual((self.result(self.resend()), self.outcome()), (({"stars": 3}, 0), ([b"2", b"1", b"3"], 3)))
        topics = [topic.get("topic") for each in self.sent(apis.FETCH) for topic in each["topics"]]
        self.assertEqual(topics.count("stars"), 1)


class ProgressTests(ResendCase):
    def test_returns_when_the_records_are_readable(self):
        """If this failed, a read right after a resend could miss its records."""
        self.letters(b"a")
        self.transactor.markers_at = self.world.loop.now + 5
        self.assertEqual(self.result(self.resend()), ({"stars": 1}, 0))
        self.assertGreaterEqual(self.world.loop.now, self.transactor.markers_at)

    def test_markers_that_never_come(self):
        """If this failed, a resend would hang, or report a failure although its records are committed."""
        self.letters(b"a")
        self.transactor.markers_at = float("inf")
        self.assertEqual(self.result(self.resend(timeout=3)), ({"stars": 1}, 0))
        self.assertIn("may not be readable yet", self.world.log[-1])

    def test_stops_at_an_untrusted_letter(self):
        """If this failed, the letters behind it would be skipped, or those before it would be repeated."""
        self.begin("read")
        self.letters(b"real", b"changed", b"real")
        for _ in range(2):
            self.fails(NotAuthorised, self.resend(), "offset 1 of dead-0")
            self.assertEqual(self.outcome(), ([b"real"], 1))

    def test_stops_at_a_refused_letter(self):
        """If this failed, a refused letter would be lost, or hold back earlier ones."""
        self.begin(acks=0)
        self.letters(b"a", b"b", b"c")
        refused = produced(errors.TOPIC_AUTHORIZATION_FAILED)
        self.respond(apis.PRODUCE, USUAL, refused, USUAL, refused)
        self.fails(NotAuthorised, self.resend())
        self.assertEqual(self.outcome(), ([b"a", b"b"], 2))
        self.assertEqual([self.result(self.resend()) for _ in range(2)], [({"stars": 1}, 0), ({}, 0)])

    def test_without_the_transactional_id(self):
        """If this failed, a resend would go on without transactions, and a second one could repeat its letters."""
        self.letters(b"a")
        self.transactor.refuse[apis.INIT_PRODUCER_ID] = [errors.TRANSACTIONAL_ID_AUTHORIZATION_FAILED]
        self.fails(NotAuthorised, self.resend())
        self.assertEqual((self.sent(apis.PRODUCE), self.outcome()), ([], ([], 0)))

    def test_unreadable_letters(self):
        """If this failed, a resend would report success although it has read nothing."""
        self.letters(b"a")
        self.always(apis.FETCH, one_partition(errors.NOT_LEADER_OR_FOLLOWER, "dead"))
        self.fails(NotLeader, self.resend(timeout=0.3))

    def test_destinations(self):
        """If this failed, a record would go to another partition or topic than the intended one."""
        self.begin(partitions=3)
        for number in range(4):
            self.letters(b"%d" % number, partition=number)
        self.assertEqual(self.result(self.resend()), ({"stars": 4}, 0))
        for number in range(3):
            self.assertIn(b"%d" % number, self.values(partition=number))
        self.letters(b"a")
        self.append(b"no letter", topic="dead")
        self.fails(NoSuchTopic, self.resend(to="other", dry_run=True))
        self.fails(InvalidArgument, self.resend(to="dead"))
        self.world.topic("other")
        self.assertEqual((self.result(self.resend(to="other")), self.values("other")), (({"other": 1}, 1), [b"a"]))

    def test_dry_run_fences_no_running_resend(self):
        """If this failed, a dry run would abort the transaction of a real resend, or wait for it."""
        self.letters(b"a")
        self.groups.unstable = lambda _partition: True
        self.assertEqual(self.result(self.resend(dry_run=True, timeout=0.3)), ({"stars": 1}, 0))
        self.assertEqual(self.sent(apis.INIT_PRODUCER_ID), [])
        self.groups.unstable = lambda _partition: False
        self.result(self.resend())
        self.assertTrue(self.sent(apis.OFFSET_FETCH)[-1]["require_stable"])

    def test_offset_that_retention_has_passed(self):
        """If this failed, the remaining letters would be skipped after the oldest ones have expired."""
        self.letters(b"a", b"b", b"c")
        self.groups.offsets["dead-resent", "dead", 0], self.world.logs["dead", 0].start = 1, 2
        self.result(self.resend())
        self.assertEqual(self.outcome(), ([b"c"], 3))
