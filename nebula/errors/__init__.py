"""Every error that a person can meet: its code, what happened, what to do.

`table` has the texts, `registry` looks them up, `client` has the classes that clients raise. Error classes elsewhere carry
their code as an attribute; a test checks that every code in the source has a cause and a remedy in the table.
"""

from nebula.errors.client import *  # noqa: F403
from nebula.errors.client import from_kafka
from nebula.errors.registry import BY_KAFKA, REGISTRY, ErrorEntry, find

Entry = ErrorEntry
__all__ = ["BY_KAFKA", "REGISTRY", "Entry", "ErrorEntry", "find", "from_kafka"]
