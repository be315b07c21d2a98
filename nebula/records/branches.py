"""Names that identify the type of a decoded record among several, as in an Avro union of records."""

from collections.abc import Iterable

BRANCH_KEY = "-type"
"""The key under which such a record has its full name. fastavro's writer selects the branch by it too."""


class BranchName(str):
    """The full name of a union's record, which also knows the names of the union's other records."""

    others: frozenset[str] = frozenset()
    """The names of the union's other records, without their namespaces."""

    def among(self, names: Iterable[str]) -> BranchName:
        """Store the names of the union's other records, given the full names of all. Return this name."""
        self.others = frozenset(map(short_name, names)) - {short_name(self)}
        return self


def short_name(name: str) -> str:
    """A type's name without its namespace or package."""
    return name.rpartition(".")[2]


def loose_name(name: str) -> str:
    """A type's name in a form that is the same for `GiftCard` and `shop.gift_card`."""
    return short_name(name).replace("_", "").lower()
