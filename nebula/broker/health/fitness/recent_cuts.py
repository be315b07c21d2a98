"""RecentCuts: holds a link as cut for a while after it works again,
so that a flapping link moves no leadership back and forth."""

from collections.abc import Collection

from nebula.broker.health.fitness.quorum import NodePair
from nebula.model import NodeName

HOLD_S = 10.0
"""How long a link that was cut must pass every probe before it counts as working."""


class RecentCuts:
    """The links that are cut, or were cut and have not worked for `HOLD_S` since."""

    def __init__(self) -> None:
        self._failed_at: dict[NodePair, float] = {}

    @property
    def links(self) -> frozenset[NodePair]:
        return frozenset(self._failed_at)

    def tick(
        self, now: float, cuts: Collection[NodePair], unanswered: Collection[NodePair], running: Collection[NodeName]
    ) -> None:
        """Update the set of cut links.

        A missed probe restarts a link's hold time, because a short outage may end before it is confirmed. A link is
        dropped when one of its nodes is down.
        """
        self._failed_at = {
            link: now if link in unanswered else failed_at
            for link, failed_at in self._failed_at.items()
            if now < failed_at + HOLD_S and link.issubset(running)
        } | dict.fromkeys(cuts, now)
