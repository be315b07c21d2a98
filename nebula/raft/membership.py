"""The configurations of a group's log: its voters and learners, now and before."""

from collections.abc import Sequence

from nebula.model import GroupMembers, Position, Voter


class Membership:
    """The group's voters and learners. A change takes effect when it is appended, and is undone when it is truncated.

    Dissertation §4.1: "each server adopts C_new as soon as it is added to its log". So nobody waits for a commit, and a
    truncation must find the configuration before.

    The configurations of one log, oldest first; the newest is in force.
    """

    __slots__ = ("_configs", "learners", "since", "voters")

    def __init__(self, configs: Sequence[GroupMembers]) -> None:
        self.replace(configs)

    def replace(self, configs: Sequence[GroupMembers]) -> None:
        """Start over with the configurations in a log. There is at least one, in its start record."""
        self._configs = list(configs)
        self._adopt()

    def _adopt(self) -> None:
        since, voters, learners = self._configs[-1]
        self.since: Position = since
        """Where the configuration in force was appended."""
        self.voters: tuple[Voter, ...] = voters
        self.learners: tuple[Voter, ...] = learners

    def add(self, end: Position, voters: tuple[Voter, ...], learners: tuple[Voter, ...]) -> None:
        self._configs.append((end, voters, learners))
        self._adopt()

    @property
    def before(self) -> tuple[Voter, ...]:
        """The voters before the present ones; empty if the log does not say it any more."""
        return next((voters for _, voters, _ in reversed(self._configs) if set(voters) != set(self.voters)), ())

    def continue_alone(self, me: Voter) -> None:
        """Make `me` the only voter, before the log says so."""
        self.voters = (me,)

    @property
    def outlived(self) -> bool:
        """Whether `continue_without` was called, and the log does not record that yet."""
        return self.voters != self._configs[-1][1]

    def cut(self, position: Position) -> None:
        """The log was cut back to `position`: changes behind it are undone."""
        self._configs = [config for config in self._configs if config[0] <= position] or self._configs[:1]
        self._adopt()

    def at(self, position: Position) -> GroupMembers:
        """The configuration in force at `position`."""
        return next((config for config in reversed(self._configs) if config[0] <= position), self._configs[0])

    def forget(self, start: Position) -> None:
        """The log begins at `start` now: configurations that were replaced before it can never come back."""
        in_force = self.at(start)
        self._configs = [in_force, *(config for config in self._configs if config[0] > max(start, in_force[0]))]
