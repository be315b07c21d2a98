"""The response types of /api/rights, /api/users and /api/may."""

from __future__ import annotations

from typing import Annotated, TypedDict

from nebula.broker.http.console.responses.lists import PageNumbers


class RuleRow(TypedDict):
    """A rule (ACL)."""

    right: Annotated[str, "the rule as a sentence"]
    user: Annotated[str, "whom it is for; `*` for everybody"]
    allow: Annotated[bool, "does it allow or forbid?"]
    do: Annotated[str, "what, in the words of `nebula acl`"]
    kind: Annotated[str, "the kind of thing: `topic`, `group`, `cluster` and others"]
    name: Annotated[str | None, "the thing's name; `*` for all"]
    prefix: Annotated[bool, "is it about all names that begin so?"]
    host: Annotated[str, "the address from which they ask; `*` for all"]


class UsedRuleRow(RuleRow):
    """A rule, and whether anybody needs it."""

    used: Annotated[bool | None, "did a node need it for a decision since `used_since`? null while a node is not heard"]


class AclsResponse(PageNumbers):
    """The rules that say who may do what."""

    open: Annotated[bool, "may everybody do everything?"]
    used_since: Annotated[float | None, "since then all nodes remember which rules they needed"]
    rows: Annotated[list[UsedRuleRow], "by their sentences"]


class UserRow(TypedDict):
    """A user who has a password or an ACL of their own, or is a super user."""

    user: Annotated[str, "the name"]
    password: Annotated[bool, "false: they log in with a certificate"]
    super: Annotated[bool, "may they do everything?"]
    rights: Annotated[int, "rules of their own"]
    quotas: Annotated[dict[str, float] | None, "their limits; null if you may not see the cluster's configs"]


OtherQuotaRow = TypedDict(
    "OtherQuotaRow",
    {"for": Annotated[str, "whom they hold for"], "quotas": Annotated[dict[str, float], "the limits"]},
)
OtherQuotaRow.__doc__ = "Limits that hold for others than one user."


class UsersResponse(PageNumbers):
    """Users, and what limits them."""

    open: Annotated[bool, "may everybody do everything?"]
    rows: Annotated[list[UserRow], "by name"]
    other_quotas: Annotated[list[OtherQuotaRow], "up to 100"]


class AccessCheckResponse(TypedDict):
    """Whether a user may perform an operation, and the ACL that decides it."""

    allowed: Annotated[bool, "the answer"]
    text: Annotated[str, "the same as a sentence"]
    why: Annotated[str, "the reason"]
    rule: Annotated[RuleRow | None, "the rule that decides"]
    command: Annotated[str | None, "the command that says the same"]
