"""The rule for exactly-once copies: the committed records of the copy are those of its source."""

from collections import Counter
from collections.abc import Iterable

from nebula.testing.history.judge import Violation
from nebula.testing.history.tasks import list_first_keys


def judge_copy(name: str, source: Iterable[bytes], copy: Iterable[bytes]) -> list[Violation]:
    """Compare the keys of both topics, once the copy has committed the source's end offsets."""
    expected, actual = Counter(source), Counter(copy)
    return [
        Violation("not exactly once", name, f"{keys.total()} records are {what}: {list_first_keys(sorted(keys))}")
        for what, keys in (("missing", expected - actual), ("surplus", actual - expected))
        if keys
    ]
