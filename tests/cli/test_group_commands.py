"""The changes, dry runs and exit statuses of `nebula group`, `txn` and `schedule`."""

from contextlib import redirect_stderr, redirect_stdout
from datetime import timedelta
from io import StringIO
from types import SimpleNamespace

from nebula.backup.cluster_access import ClusterAccess
from nebula.cli.commands import groups
from nebula.client import (
    GroupInfo,
    GroupReset,
    GroupRow,
    Lag,
    MemberInfo,
    OpenTransaction,
    PendingSchedule,
    TopicPartition,
)
from nebula.client.core.administration.groups import GROUP_TOPICS
from nebula.cluster.configs import PROMOTION, UNFINISHED, UNRECONCILED
from nebula.errors.client import GroupNotEmpty, NoSuchTopic, NotAuthorised, TimedOut
from nebula.records.schedules import schedule_topic
from tests.cli.fake_cluster import NOW, FakeClusterCase, configs, in_turn, partition, respond, schedules

TIER = "quick"

FIRST, SECOND = TopicPartition("orders", 0), TopicPartition("orders", 1)
MEMBER = MemberInfo("app-1", "app", "/127.0.0.1", None, [FIRST])


def reset_result(offsets, **effects):
    result = GroupReset(offsets)
    vars(result).update(effects)
    return result


class GroupTests(FakeClusterCase):
    def setUp(self):
        super().setUp()
        self.responses |= {
            "groups": [GroupRow("billing", "Stable", "consumer")],
            "describe_group": GroupInfo("billing", "Stable", "consumer", "range", [MEMBER]),
            "group_offsets": {FIRST: 5, SECOND: 20},
            "group_lag": [Lag(*FIRST, 0, 9, 9, "", "", 2.0), Lag(*SECOND, -1, 4, -1, "", "", None)],
            "reset_group": reset_result({FIRST: 12, SECOND: 12}, skipped=7, repeated=8, kept=3),
            "remove_group_member": MEMBER,
            "waiting_retries": 3,
        }

    def stop_members(self):
        self.responses["describe_group"] = GroupInfo("billing", "Empty", "consumer", "", [])

    def test_a_dry_run_is_refused_like_its_change(self):
        """If this failed, a dry run would announce a change that the group's members prevent."""
        for command in "group delete billing", "group reset billing -t orders --to 12":
            self.expect(1, command, GroupNotEmpty.code, without=["would"])

    def test_delete_needs_yes(self):
        """If this failed, a dry run would delete a group's offsets."""
        self.stop_members()
        deletion = [("delete_group", "billing")]
        self.expect(0, "group delete billing", "would delete group billing with offsets of 2")
        self.expect(0, "group delete billing", "would give up 3 jobs waiting for a retry")
        self.expect(0, "group delete billing --yes", "deleted group", changes=deletion)
        self.responses["delete_group"] = GroupNotEmpty()
        self.expect(1, "group delete billing --yes", changes=deletion)

    def test_remove_member_needs_yes(self):
        """If this failed, a dry run would cause a rebalance."""
        self.expect(0, "group remove-member billing app", "would remove app-1")
        removal = [("remove_group_member", "billing", "app")]
        self.expect(0, "group remove-member billing app --yes", "removed app-1", changes=removal)

    def test_reset_needs_yes(self):
        """If this failed, a dry run would move offsets, or hide that records are skipped."""
        self.stop_members()
        reset = "group reset billing -t orders --to 12"
        self.expect(0, reset, "would skip up to 7 ", "nothing was", without=["range", "new group"])
        self.expect(0, reset, "would repeat up to 8 records", "keeps 3 later records")
        self.assertEqual(self.columns(0, reset, "from", "to"), [(5, 12), (20, 12)])
        for option, chosen in (("", {FIRST: 12, SECOND: 12}), ("-p 0", {FIRST: 12})):
            changes = [("reset_group", "billing", chosen)]
            self.expect(0, f"{reset} {option} --yes", "skips up to 7 ", without=["nothing", "active"], changes=changes)
        self.responses |= {
            "group_offsets": {},
            "reset_group": reset_result({FIRST: 0, SECOND: 3}, is_out_of_range=True),
        }
        self.expect(0, "group reset new -t orders --to 0", "out of range", "new group", without=["skip", "active"])

    def test_reset_finds_the_only_topic(self):
        """If this failed, a reset without -t would be refused needlessly, or would guess among several topics."""
        self.stop_members()
        self.expect(
            0, "group reset billing --to 12 --yes", changes=[("reset_group", "billing", {FIRST: 12, SECOND: 12})]
        )
        for offsets, phrase in ({}, "no offsets"), ({FIRST: 1, TopicPartition("bills", 0): 1}, "in bills, orders"):
            self.responses["group_offsets"] = offsets
            self.expect(2, "group reset billing --to 12 --yes", phrase)

    def test_reset_of_a_new_queue(self):
        """If this failed, --queue would create a consumer group, or act without --yes."""
        self.patch(ClusterAccess, "set_share_offsets", lambda _access, *change: self.client.changes.append(change))
        self.stop_members()
        reset = "group reset jobs -t orders --to 12 --queue"
        self.expect(0, reset)
        self.expect(0, f"{reset} --yes", changes=[("jobs", {FIRST: 12, SECOND: 12})])

    def test_alter(self):
        """If this failed, a forgotten name would change all groups."""
        self.responses["group_configs"] = configs({"foreign": "1"})
        change = ("alter_group_configs", "jobs", {"a": "1", "foreign": None})
        self.expect(0, "group alter jobs -c a=1 --unset foreign", changes=[change])
        self.expect(0, "group alter --defaults -c a=1", changes=[("alter_group_configs", None, {"a": "1"})])
        for arguments in ("-c a=1", "jobs --defaults -c a=1", "jobs", "jobs --unset x", "--defaults --unset x"):
            self.expect(2, f"group alter {arguments}")

    def test_lists_that_may_be_incomplete(self):
        """If this failed, a script would take a part of the groups for all."""
        for node, status in ((3, 0), (2, 10)):
            self.stop_node(node)
            self.expect(status, "group list", "billing")
            self.expect(status, "group lag", "billing")
        self.expect(0, "group lag billing")
        for error, status in ((TimedOut(), 10), (NotAuthorised(), 1)):
            self.responses["leader"] = error
            self.expect(status, "group list")

    def test_lag_is_current(self):
        """If this failed, an outdated or unknown lag would be shown as the current one."""
        rows = [{"topic": "orders", "partition": 0, "committed": 9, "end": 9, "lag": 0, "member": None, "seconds": 0}]
        for response in (TimedOut(), {"current": False, "partitions": rows}):
            self.reports["groups/billing?current=1"] = response
            self.assertEqual(self.columns(0, "group lag billing", "committed", "lag"), [(0, 9), (None, None)])
            self.assertEqual(self.columns(0, "group lag", "lag", "seconds", "partitions"), [(9, 2.0, 1)])
        self.reports["groups/billing?current=1"] = {"current": True, "partitions": [*rows, rows[0] | {"lag": None}]}
        self.assertEqual(self.columns(0, "group lag billing", "committed", "lag"), [(9, 0), (None, None)])
        self.assertEqual(self.columns(0, "group lag", "lag", "partitions"), [(0, 1)])

    def test_a_partial_lag_is_a_lower_bound(self):
        """If this failed, the lag of some partitions would pass for that of the group."""
        with redirect_stdout(StringIO()), redirect_stderr(StringIO()) as err:
            groups._show_lag([{"lag": 9}, {"lag": None}], has_members=False)
        self.assertIn("the lag is at least 9 records", err.getvalue())

    def test_describe_names_silent_members(self):
        """If this failed, a dead member would look alive, or a joining one dead."""
        alive = {"member": "app-1", "client": "app", "instance": None, "host": "h", "given_up_in_s": 9}
        alive |= {"heard_s": 9.9, "connected": None, "joining": False}
        for change, is_silent in (
            ({}, False),
            ({"heard_s": 10}, True),
            ({"connected": False}, True),
            ({"heard_s": 30, "joining": True}, False),
        ):
            self.responses["list_jobs"] = SimpleNamespace(counts={"retrying": 0, "dead": 0})
            self.responses["group_portrait"] = {"members": [alive | change], "waits_s": None, "rebalances": []}
            for command in ("group describe billing", "explain billing"):
                ran = self.expect(0, command, "Stable")
                self.assertEqual("no member consumes orders-0" in ran.out + ran.err, is_silent, change)
            for remedy in ("nebula group remove-member billing app-1", "instance="):
                self.assertEqual(remedy in ran.out, is_silent, change)

    def test_explain_names_failures(self):
        """If this failed, a group whose jobs fail would be explained as healthy."""
        self.responses |= {"describe_group": GroupInfo("billing", "Empty", "share", "", []), "group_lag": []}
        errors = [{"letters": 30, "pattern": "KeyError", "error": "KeyError"}, {"letters": 2, "pattern": ""}]
        failures = {"dead_letters": 37, "waiting_retries": 1, "uncounted": 0, "errors": errors}
        self.reports["groups/"] = {"failures": failures | {"topics": [{"topic": "jobs-dead"}]}}
        listed = "37 dead letters in jobs-dead.\n  30  KeyError\n   2  other errors\n  and 5 more\n"
        self.expect(0, "explain billing", listed, "1 job waiting for a retry", "nebula topic resend jobs-dead")
        self.reports["groups/"] = {"failures": failures | {"dead_letters": 0, "uncounted": 2}}
        self.expect(0, "explain billing", "It may have dead letters: the letters in 2 partitions")

    def test_turns_and_the_limit_per_key_are_named(self):
        """If this failed, nothing would say why a key's jobs wait beside idle workers."""
        self.responses["describe_group"] = GroupInfo("billing", "Stable", "share", "", [MEMBER], protocol="share")
        self.responses["group_configs"] = configs({"nebula.max.running.jobs.per.key": "2"})
        self.expect(0, "explain billing", "Its keys take turns.", "It is limited to 2 running jobs per key.")

    def test_advice_for_a_queue(self):
        """If this failed, an advised command would be refused, or differ from the one that the manual teaches."""
        self.responses |= {"describe_group": GroupInfo("billing", "Empty", "share", "", []), "group_lag": []}
        self.responses["groups"] = [GroupRow("billing", "Empty", "share", "share")]
        failures = {"group": "billing", "dead_letters": 1, "waiting_retries": 1, "uncounted": 0, "errors": []}
        failures |= {"topics": [{"topic": "jobs-dead"}], "retry_errors": [{"jobs": 1, "filter": "=a", "error": "a"}]}
        self.reports["groups/"] = {"failures": failures}
        self.expect(0, "explain billing", "`nebula job retry billing --all --yes")
        self.expect(0, "explain billing", "job resend billing --all --yes")

    def test_a_pause_needs_no_permission_for_the_cluster(self):
        """If this failed, a user who may pause a queue would be told that it is consuming."""
        self.responses["describe_group"] = GroupInfo("billing", "Stable", "share", "", [MEMBER], protocol="share")
        self.reports["restricted-queues"] = NotAuthorised()
        self.responses["group_configs"] = configs({"nebula.paused": "true", "nebula.max.running.jobs": "3"})
        for command in ("explain billing", "group describe billing"):
            self.expect(0, command, "paused until it is resumed", "3 running jobs", without=["left out", "are consum"])
        self.responses["group_configs"] = NotAuthorised()
        self.expect(0, "explain billing", "left out: the queue's pause", without=["are consuming"])

    def test_a_reset_does_not_call_retries_finished(self):
        """If this failed, an operator would believe that jobs have succeeded which wait for a retry."""
        self.stop_members()
        reset = "group reset billing -t orders --to 12"
        self.expect(0, reset, "8 records that billing has finished\n")
        self.responses["group_offsets"] = {FIRST: 5, TopicPartition("retry.billing", 0): 0}
        self.expect(0, reset, "8 records that billing has finished or is waiting to retry")

    def test_every_coordinator_must_list_its_groups(self):
        """If this failed, a list without the groups of one coordinator would count as complete."""
        self.topics[GROUP_TOPICS[0]] = [partition()]
        listing = in_turn([GroupRow("shipping", "Empty", "")], TimedOut())
        self.patch(ClusterAccess, "all_groups", lambda _access: respond(listing))
        self.expect(0, "group list", "shipping", without=["missing"])
        for command in ("group list", "group lag"):
            self.expect(10, command, "billing", "groups may be missing")

    def test_the_total_lag_has_the_oldest_age(self):
        """If this failed, a group would seem more current than its worst partition."""
        self.responses["group_lag"] = [Lag("orders", n, 0, 9, 3, "", "", age) for n, age in enumerate((2, 8, 1))]
        self.assertEqual(self.columns(0, "group lag", "lag", "seconds"), [(9, 8)])

    def test_control_characters_in_names_are_escaped(self):
        """If this failed, a client could control an operator's terminal through the names that it chooses."""
        name = "a\x1bb"
        member = MemberInfo(name, name, "", None, [FIRST])
        self.topics["orders"], self.configs["orders"] = [partition()], {"min.insync.replicas": "1"}
        self.responses |= {
            "groups": [GroupRow(name, "Stable", "consumer")],
            "describe_group": GroupInfo(name, "Stable", "consumer", name, [member]),
            "remove_group_member": member,
            "open_transactions": [TransactionTests.OPEN._replace(name=name)],
        }
        for command in (
            "txn list", "txn abort {0}", "explain orders-0", "explain {0}", "group list", "group describe {0}",
            "group remove-member {0} {0}", "group delete {0}", "group reset {0} -t orders --to 0",
        ):  # fmt: skip
            if command.startswith("group delete"):
                self.stop_members()
            self.expect(0, command.format(name), r"a\x1bb", without=["\x1b"])


class TransactionTests(FakeClusterCase):
    OPEN = OpenTransaction("bills", "Ongoing", 7, 0, (NOW - 5) * 1000, 60_000, {FIRST: 0, SECOND: -1})
    HANGING = OpenTransaction("", "Hanging", 8, 0, -1, -1, {SECOND: 3})

    def test_abort_needs_yes_and_ends_only_the_named_transaction(self):
        """If this failed, the records of another producer would be discarded."""
        hanging = [self.HANGING, self.HANGING._replace(producer_epoch=1)]
        self.responses["open_transactions"] = [self.OPEN, *hanging]
        self.expect(0, "txn abort bills", "would abort")
        self.expect(0, "txn abort bills --yes", "aborted", changes=[("abort_transaction", self.OPEN)])
        self.expect(0, "txn abort 8 --yes", changes=[("abort_transaction", each) for each in hanging])
        self.expect(2, "txn abort bill --yes")
        self.responses["open_transactions"] = [self.OPEN._replace(state="PrepareCommit")]
        self.expect(1, "txn abort bills --yes", "is committed")

    def test_list(self):
        """If this failed, a transaction that blocks consumers would be overlooked."""
        self.topics["__own"] = [partition(leader=0)]
        self.expect(0, "txn list", "no open transactions")
        self.topics["__own"] = [partition(leader=-1)]
        self.expect(0, "txn list", "left out", without=["no open transactions"])
        self.responses["open_transactions"] = [self.OPEN, self.HANGING]
        self.assertEqual(
            self.columns(0, "txn list", "transaction", "open_s", "timeout_s", "holds_up"),
            [("bills", 5, 60, ["orders-0"]), ("8", None, None, ["orders-1"])],
        )


class ScheduleTests(FakeClusterCase):
    TOPIC = schedule_topic("mails")

    def setUp(self):
        super().setUp()
        self.responses["schedules"] = [schedules("mails")]

    def test_status_fails_with_any_topic(self):
        """If this failed, monitoring would miss failing deliveries."""
        for state, status in (("running", 0), ("paused", 0), ("failing", 1), ("unknown", 1)):
            self.responses["schedules"] = [schedules("other"), schedules("mails", state)]
            self.expect(status, "schedule status", state)

    def test_list_says_what_it_lacks(self):
        """If this failed, an unknown or shortened list would look complete."""
        self.expect(0, "schedule list mails", "no schedule is pending", without=["listed"])
        self.responses["schedules"] = [schedules("mails", pending=2, upcoming=[PendingSchedule("a", None, 0)])]
        self.expect(0, "schedule list mails", "1 of 2 pending")
        self.responses["schedules"] = [schedules("mails", "unknown", None)]
        self.expect(1, "schedule list mails", "are unknown")

    def test_create_passes_the_rule_on(self):
        """If this failed, a record would be scheduled by another rule than the given one, or by an invalid one."""
        options = []
        self.responses["publish"] = lambda *_record, **given: options.append(given)
        line, changes = "schedule create mails a -k k -m v -H h=1 ", [("publish", "mails", b"k", b"v")]
        for times in "--cron @daily --zone Asia/Tokyo", "--every 90s --at @4000000000":
            self.expect(0, line + times, changes=changes)
        self.assertEqual(
            [(each["cron"], each["zone"], each["every"], each["at"] and each["at"].timestamp()) for each in options],
            [("@daily", "Asia/Tokyo", None, None), (None, None, timedelta(seconds=90), 4e9)],
        )
        self.assertEqual((options[0]["schedule_id"], options[0]["headers"]), ("a", [("h", b"1")]))
        for times in "", "--cron never", "--every 5", "--at soon", "--at 1h --zone UTC", "--every 1h --cron @daily":
            self.expect(2, line + times)

    def test_list_shows_rules(self):
        """If this failed, a recurring schedule would look like one that is delivered once."""
        upcoming = [PendingSchedule("a", None, 0, "@daily", "UTC"), PendingSchedule("b", None, 1, every=timedelta(1))]
        self.responses["schedules"] = [schedules("mails", pending=2, upcoming=upcoming)]
        self.expect(0, "schedule list mails", "@daily", "UTC", "86400")

    def test_cancel_discards_only_the_named_schedules(self):
        """If this failed, other scheduled records would be discarded."""
        self.expect(0, "schedule cancel mails a b", changes=[("cancel_schedule", "mails", each) for each in "ab"])
        self.responses["consume"] = [SimpleNamespace(key=key) for key in (b"\xff", b"\xfe", b"\xff" * 200)]
        changes = [("cancel_schedule", "mails", r"\xff"), ("publish", self.TOPIC, b"\xff", None)]
        self.expect(0, r"schedule cancel mails '\xff'", changes=changes)
        self.expect(
            0, "schedule cancel mails " + r"\\xff" * 200, changes=[("publish", self.TOPIC, b"\xff" * 200, None)]
        )
        self.responses["schedules"] = NoSuchTopic()
        self.expect(1, "schedule cancel mail a")

    def test_reconcile_waits_for_restores_and_promotions(self):
        """If this failed, deliveries would resume early, or a failed reconciliation would succeed."""
        self.expect(0, "schedule reconcile mails", "are reconciled")
        self.topics[self.TOPIC] = []
        for values, status, phrase in (
            ({PROMOTION: UNFINISHED}, 1, "cannot be reconciled yet"),
            ({UNRECONCILED: "invalid"}, 1, "not reconciled"),
            ({PROMOTION: "{}"}, 0, "are reconciled"),
        ):
            self.configs[self.TOPIC] = {"nebula.mirror": ""} | values
            self.expect(status, "schedule reconcile mails", phrase)
        self.responses["schedules"] = [schedules("mails", "paused")]
        self.expect(1, "schedule reconcile mails", "cannot be reconciled yet")

    def test_cancel_spares_similar_escaped_ids(self):
        """If this failed, other schedules would be cancelled, or one that stays would be reported as cancelled."""
        self.responses["consume"] = [SimpleNamespace(key=key) for key in (b"\xff", b"\xffa", b"\xffab", b"\xfe")]
        self.expect(0, r"schedule cancel mails '\xffa' '\xfe'", changes=None)
        self.assertEqual(
            {key for method, _topic, key, *_ in self.client.changes if method == "publish"}, {b"\xffa", b"\xfe"}
        )
        self.responses["publish"] = TimedOut()
        self.expect(3, r"schedule cancel mails '\xff'", changes=None)
        self.responses["publish"] = NotAuthorised()
        self.expect(1, r"schedule cancel mails '\xff'", without=["cancelled"], changes=None)
        self.responses["consume"] = NotAuthorised()
        self.expect(0, r"schedule cancel mails '\xff'", "taken literally", changes=None)
