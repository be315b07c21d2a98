"""The permission to read a dead letter topic, which has copies of other topics' records.

A wildcard or a prefix in an ACL can cover a dead letter topic that the nodes create later. So its ACLs alone are not
enough to read it.
"""

from collections.abc import Callable, Iterator, Mapping

from nebula.cluster.access.acls import AccessDecision, Operation, Resource
from nebula.records.letters import LETTER_SOURCES, letter_sources

Decide = Callable[[Operation, Resource, str], AccessDecision]
"""Evaluates a user's ACLs for one resource."""


def unreadable_topics(name: str, configs: Mapping[str, str], decide: Decide) -> Iterator[str]:
    """The topics that a user must be allowed to read, and is not, in order to read the topic with these configs."""
    needed = name, *letter_sources(configs)
    return (each for each in needed if not decide(Operation.READ, Resource.TOPIC, each).allowed)


def decide_for_topic(name: str, configs: Mapping[str, str], operation: Operation, decide: Decide) -> AccessDecision:
    """The decision for any topic other than a retry topic."""
    if operation is Operation.READ and LETTER_SOURCES in configs:
        name = next(unreadable_topics(name, configs, decide), name)
    return decide(operation, Resource.TOPIC, name)
