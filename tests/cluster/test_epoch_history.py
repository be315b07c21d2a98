"""The reported reasons for new epochs of groups whose coordinator assigns the partitions."""

from nebula.cluster.groups import RebalanceLog
from nebula.cluster.groups.rebalances import EpochHistory
from tests.cluster.consumer_story import ConsumerStory

TIER = "quick"


class EpochHistoryTests(ConsumerStory):
    """One group, looked at after each change of its records."""

    def setUp(self) -> None:
        super().setUp()
        self.log = RebalanceLog()
        self.history = EpochHistory(self.log)
        save = self.host.save

        def looked(group, rows, then):
            self.history.observe(group, self.host.time)
            save(group, rows, then)

        self.host.save = looked
        self.restart()  # its journal takes the function of before

    def history_rows(self) -> list[tuple[str, int, int | None]]:
        """Return each event with the members before and after it, oldest first."""
        rows = reversed(self.log.newest())
        return [(" + ".join([row.text, *row.notes]), row.members, row.ended_with if row.over else None) for row in rows]

    def test_members_come_and_go(self) -> None:
        """If this failed, the history would not explain why partitions moved, or would list everything twice."""
        self.join("a", client_id="one", client_host="/10.0.0.1")
        self.later(2)
        self.join("b", client_id="two", client_host="/10.0.0.2")
        self.assertEqual(
            self.history_rows(), [("new member one from 10.0.0.1", 0, 1), ("new member two from 10.0.0.2", 1, None)]
        )
        self.later(2)
        self.join("c", client_id="three", client_host="/10.0.0.3")  # while the first one still has everything
        self.assertEqual(len(self.history_rows()), 2)
        for _step in range(6):
            self.later(2)
            for member in list(self.group.members.values()):
                self.beat(member.member_id, member.epoch, owned=frozenset(member.assigned))
        self.assertEqual(
            self.history_rows()[1], ("new member two from 10.0.0.2 + new member three from 10.0.0.3", 1, 3)
        )
        self.beat("b", -1)
        self.assertEqual(self.history_rows()[2][:2], ("member b left", 3))

    def test_silence(self) -> None:
        """If this fails, a member that died is said to have left."""
        self.join("a", client_id="one")
        self.later(46)
        self.assertEqual(self.history_rows()[1], ("member one sent no heartbeat for 46 s", 1, 0))

    def test_the_next_coordinator(self) -> None:
        """If this failed, all members would be reported as new after a node's failure."""
        self.join("a", client_id="one")
        self.restart()
        self.history.remember(self.group)
        self.later(46)
        self.assertEqual(self.history_rows()[1:], [("member one sent no heartbeat for 46 s", 1, 0)])

    def test_topics_grow(self) -> None:
        """If this fails, a rebalance for new partitions has no reason."""
        self.join("a", client_id="one")
        self.later(2)
        self.host.set_topic("t", 6)
        self.beat("a", self.group.members["a"].epoch)
        self.assertEqual(self.history_rows()[1][0], "the subscribed topics or their partition counts changed")
