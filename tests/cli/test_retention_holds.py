"""Commands name the groups that keep retention from freeing space."""

from nebula.cli.doctor.retention_holds import holding_groups
from nebula.errors.client import NotAuthorised
from tests.cli.fake_cluster import FakeClusterCase, partition

TIER = "quick"

MB = 1 << 20


def report(**configs):
    """A topic of 100 records and 100 MB, with a group that has stopped an hour ago and one that keeps up."""
    values = {"segment.bytes": MB, **{name.replace("_", "."): value for name, value in configs.items()}}
    readers = (("live", 1, 0.5), ("stopped", 90, 3600.0), ("done", 0, None), ("unmeasured", None, None))
    return {
        "configs": [{"name": name, "value": str(value)} for name, value in values.items()],
        "partitions": [{"bytes": 100 * MB, "records": 100}, {"bytes": None, "records": None}],
        "groups": [{"group": name, "lag": lag, "seconds": seconds} for name, lag, seconds in readers],
    }


class HoldTests(FakeClusterCase):
    def test_which_groups_hold_records(self):
        """If this failed, a group that holds nothing would be blamed, or the one that does would stay unnamed."""
        for configs in ({"retention_ms": 60_000}, {"retention_bytes": 10 * MB}, {"nebula_retention_segments": 5}):
            self.assertEqual(holding_groups(report(**configs), {}), [("stopped", 90)], configs)
            for change in ({"nebula.retention.groups": "false"}, {"cleanup.policy": "compact"}):
                self.assertEqual(holding_groups(report(**configs), change), [], (configs, change))
        for configs in ({}, {"retention_ms": -1}, {"retention_bytes": 95 * MB}, {"retention_bytes": 200 * MB}):
            self.assertEqual(holding_groups(report(**configs), {}), [], configs)

    def test_alter_and_describe(self):
        """If this failed, the remedy for a full disk would free nothing, and no command would say why."""
        self.topics["logs"], self.configs["logs"] = [partition()], {"retention.ms": "604800000"}
        self.reports["topics/logs"] = report()
        self.expect(0, "topic describe logs", without=["stopped"])
        self.expect(0, "topic alter logs -c retention.ms=1m --yes", "stopped (lag of 90 records)", changes=None)
        self.reports["topics/logs"] = report(retention_ms=60_000)
        self.expect(0, "topic describe logs", "`nebula group delete stopped`", without=["live"])
        self.reports["topics/logs"] = NotAuthorised()
        self.expect(0, "topic describe logs", without=["stopped"])

    def test_the_only_group_is_not_to_be_deleted(self):
        """If this failed, following the advice would lose the group's offsets, and release nothing."""
        self.topics["logs"], self.configs["logs"] = [partition()], {}
        self.reports["topics/logs"] = report() | {"groups": [{"group": "stopped", "lag": 90, "seconds": 1e6}]}
        self.expect(0, "topic describe logs", "stopped (lag", "nebula.retention.groups=false", without=["group delete"])

    def test_doctor_with_a_full_disk(self):
        """If this failed, `doctor` would advise a shorter retention that frees nothing."""
        self.summary |= {"partitions": {"total": 1, "leaderless": 0, "behind": 0}}
        self.summary |= {"verdict": {"status": "warn", "text": "Something.", "todo": None}}
        self.reports |= {"ready": {"missing": []}, "topics?": {"rows": [{"topic": "logs", "lag": 90}]}}
        self.reports["topics/logs"] = report(retention_ms=60_000)
        self.expect(10, "doctor", without=["stopped (lag"])
        self.nodes[1]["disk_full"] = True
        self.expect(10, "doctor", "stopped (lag of 90 records)")
