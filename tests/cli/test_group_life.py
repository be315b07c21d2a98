"""Crashed members and rebalances in `nebula explain GROUP` and `nebula group describe`."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.group_life import describe_problems, describe_remedies, rebalances

TIER = "quick"


def member(name: str, **more: Any) -> dict[str, Any]:
    """A member that is well, but for `more`."""
    well = {"heard_s": 1.0, "connected": True, "given_up_in_s": 44.0, "joining": False}
    return {"member": f"{name}-1f0c", "client": name, "host": "10.0.0.8", "instance": None, **well, **more}


class GroupLifeTests(SynchronousTestCase):
    """From what a coordinator tells."""

    def test_a_crashed_member(self) -> None:
        """Broken: partitions stand still for the 45 s of a dead member's session, and the group is said to read."""
        dead = member("cli-84", heard_s=31.0, connected=False, given_up_in_s=14.0)
        told = {"members": [member("cli-03"), dead], "waits_for": [], "waits_s": None, "rebalances": []}
        self.assertEqual(
            list(describe_problems(told, {"cli-84-1f0c": ["orders-3", "orders-4"]})),
            [
                "cli-84 on 10.0.0.8 has sent no heartbeat for 31 s and its connection is closed. "
                "It will be removed from the group in 14 s unless it sends one. "
                "Until then, no member consumes orders-3, orders-4."
            ],
        )

    def test_a_crashed_member_of_a_queue(self) -> None:
        """If this failed, `explain` would report an outage of partitions that other workers read."""
        dead = member("cli-84", heard_s=31.0, connected=False)
        told = {"members": [member("cli-03"), dead], "waits_for": [], "waits_s": None, "protocol": "share"}
        (line,) = describe_problems(told, {"cli-84-1f0c": ["jobs-0"]})
        self.assertNotIn("jobs-0", line)
        self.assertEqual(list(describe_remedies("g", told)), [])

    def test_a_rebalance_that_waits(self) -> None:
        """Broken: nobody learns for whom a rebalance waits, and for how long still."""
        told = {
            "members": [member("cli-e8"), member("cli-03", joining=True)],
            "waits_for": ["cli-e8-1f0c"],
            "waits_s": 36.4,
            "rebalances": [
                {"at": 0.0, "seconds": None, "text": "new member cli-03", "members_after": None},
                {"at": 0.0, "seconds": None, "text": "new member cli-02", "members_after": None},
                {"at": 0.0, "seconds": 0.2, "text": "member cli-84 sent no heartbeat for 45.0 s", "members_after": 2},
            ],
        }
        self.assertEqual(
            list(describe_problems(told, {})),
            ["The rebalance is waiting for cli-e8 on 10.0.0.8 (at most 36 s more). No member consumes until then."],
        )
        self.assertEqual(
            [line.partition("  ")[2] for line in rebalances(told)],
            [
                "new member cli-03 (in progress)",
                "new member cli-02 (superseded by another rebalance)",
                "member cli-84 sent no heartbeat for 45.0 s (0.2 s, then 2 members)",
            ],
        )
