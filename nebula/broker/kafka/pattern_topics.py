"""Resolves the regular-expression subscriptions of group members to topics.

Expressions come from clients, and Python's `re` can take exponential time. RE2 takes linear time. There may
still be many topics, so matching is spread over several reactor turns.
"""

from collections.abc import Callable
from itertools import islice
from weakref import WeakKeyDictionary

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumer_groups import Coordinators
from nebula.broker.kafka.connection import Caller
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.groups import GroupError
from nebula.cluster.groups.consumer import ConsumerGroup
from nebula.wire import errors

NameSearch = Callable[[list[str]], list[str]]
"""Finds the names that match as a whole."""
NAMES = 200
"""Topic names matched per slice. One takes about 10 microseconds."""
AGAIN_S = 2.0
"""Seconds before a pattern is resolved again after topics or ACLs have changed."""
MEMORY = 1 << 20
"""Bytes that one compiled expression may take."""


def compile_pattern(pattern: str) -> NameSearch:
    """:raises GroupError: it is not a valid regular expression."""
    import re2  # few clusters need it

    options = re2.Options()
    options.log_errors, options.max_mem, options.never_capture = False, MEMORY, True
    try:
        matches = re2.compile(pattern.encode(), options).fullmatch
    except re2.error as bad:
        reason = bad.args[0].decode("utf-8", "replace") if bad.args else ""
        text = f"SubscribedTopicRegex `{pattern[:200]}` is not a valid regular expression: {reason}."
        raise GroupError(errors.INVALID_REGULAR_EXPRESSION, text) from None
    return lambda names: [name for name in names if matches(name.encode())]


class PatternTopics:
    """Resolves each group's patterns, at most once every `AGAIN_S` seconds."""

    log = Logger()

    def __init__(self, cluster: ClusterView, groups: Coordinators, authorizer: Authorizer, turns: Turns) -> None:
        self._cluster, self._groups, self._authorizer, self._turns = cluster, groups, authorizer, turns
        self._resolutions: WeakKeyDictionary[ConsumerGroup, dict[str, tuple[object, float]]] = WeakKeyDictionary()
        """The topic and ACL versions of the last resolution, and when it began, by group and pattern."""

    def refresh(self, group: ConsumerGroup, pattern: str, caller: Caller) -> None:
        """Update the topics that match a group's pattern, if they may have changed.
        Only topics that `caller` may describe count."""
        now, resolutions = self._groups.now(), self._resolutions.setdefault(group, {})
        state = self._cluster.state
        version = state.topics.version, state.access.acls.version
        seen, since = resolutions.get(pattern, (None, -AGAIN_S))
        if pattern in group.patterns and (seen == version or now - since < AGAIN_S):
            return
        if pattern not in group.patterns and seen == version and now - since < AGAIN_S:
            return  # resolution is in progress
        for old in [old for old in resolutions if old not in group.patterns]:
            del resolutions[old]
        resolutions[pattern] = version, now
        Deferred.fromCoroutine(self._find(group, pattern, caller)).addErrback(
            lambda failure: self.log.failure("resolving a topic pattern failed", failure)
        )

    async def _find(self, group: ConsumerGroup, pattern: str, caller: Caller) -> None:
        pace, search = Pace(self._turns), compile_pattern(pattern)
        topics, found = list(self._cluster.state.topics.topics.values()), set[str]()
        names = (topic.name for topic in topics if not topic.holds_waiting_records)
        while some := list(islice(names, NAMES)):
            matching = search(some)
            found.update(
                name for name in matching if self._authorizer.may(caller, Operation.DESCRIBE, Resource.TOPIC, name)
            )
            if pace.spend(8 * (len(some) + len(matching))):
                await pace.rest()
        group.resolved(pattern, frozenset(found), self._groups.now())
