"""The rules for transactions: each one ends, a committed one is completely visible, and an aborted one is invisible."""

from collections import Counter
from collections.abc import Iterable
from enum import Enum

from nebula.testing.history.judge import Violation


class TransactionOutcome(Enum):
    """The outcome of a transaction, as far as its producer knows. The values are used in messages."""

    COMMITTED = "committed"
    NOT_COMMITTED = "not committed"
    UNKNOWN = "perhaps committed"


class RecordedTransactions:
    """The transactions of some producers, with the outcomes that the producers know.

    Each transaction has a name, which all of its records carry. Threads may share this object.
    """

    def __init__(self) -> None:
        self.outcomes: dict[bytes, TransactionOutcome] = {}
        self._record_counts: dict[bytes, Counter[int]] = {}

    def begins(self, name: bytes, partitions: Iterable[int]) -> None:
        """Register a transaction and the partition of each of its records, before the first one is sent."""
        self._record_counts[name] = Counter(partitions)
        self.outcomes[name] = TransactionOutcome.NOT_COMMITTED

    def commits(self, name: bytes) -> None:
        """Record a commit before it is requested. It may take effect even without a response."""
        self.outcomes[name] = TransactionOutcome.UNKNOWN

    def ended(self, name: bytes, committed: bool) -> None:
        """Record the outcome that the producer has learned."""
        self.outcomes[name] = TransactionOutcome.COMMITTED if committed else TransactionOutcome.NOT_COMMITTED

    def judge(
        self, found: Iterable[tuple[bytes, int]], seen: Iterable[bytes] = (), still_open: Iterable[str] = ()
    ) -> list[Violation]:
        """Return the violations among the records that read_committed consumers see,
        each given as its transaction and partition.

        Call it when the run is over. `seen`: the transactions of which such readers got records meanwhile.
        `still_open`: what the cluster says of transactions that it should have ended by now.
        """
        stored_counts: dict[bytes, Counter[int]] = {}
        for name, partition in found:
            stored_counts.setdefault(name, Counter())[partition] += 1
        problems = [
            f"{name.decode()} is not there, and a reader has got records of it"
            for name in sorted({*seen} - stored_counts.keys())
        ]
        nothing = Counter[int]()
        for name, outcome in self.outcomes.items():
            expected, visible = self._record_counts[name], stored_counts.pop(name, nothing)
            is_valid_commit = visible == expected and outcome is not TransactionOutcome.NOT_COMMITTED
            is_valid_abort = visible == nothing and outcome is not TransactionOutcome.COMMITTED
            if not is_valid_commit and not is_valid_abort:
                records = f"{visible.total()} of {expected.total()} records are there"
                problems.append(
                    f"{name.decode()} was {outcome.value}, and {records}: {dict(visible)} of {dict(expected)}"
                )
        problems += [f"{name.decode(errors='replace')} is no transaction, and has records" for name in stored_counts]
        torn = [Violation("torn", "transactions", what) for what in problems]
        return torn + [Violation("left open", "transactions", what) for what in still_open]
