"""The response types of /api/rights, /api/users and /api/may."""

from typing import Annotated, TypedDict

from nebula.broker.admin.responses.lists import PageNumbers


class RuleRow(TypedDict):
    """An ACL."""

    right: Annotated[str, "the ACL as a sentence"]
    user: Annotated[str, "the user it applies to; `*` for all users"]
    allow: Annotated[bool, "true for an allow ACL, false for a deny ACL"]
    do: Annotated[str, "the operation, as spelled by `nebula acl`"]
    kind: Annotated[str, "the resource type, such as `topic`, `group` or `cluster`"]
    name: Annotated[str | None, "the resource name; `*` for all"]
    prefix: Annotated[bool, "whether `name` is a prefix"]
    host: Annotated[str, "the client's IP address; `*` for all"]


class UsedRuleRow(RuleRow):
    """An ACL, and whether it is in use."""

    used: Annotated[
        bool | None, "whether it has decided a request since `used_since`; null while a node is unreachable"
    ]


class AclsResponse(PageNumbers):
    """The cluster's ACLs."""

    open: Annotated[bool, "whether authorization is disabled"]
    used_since: Annotated[float | None, "the time since which all nodes have tracked ACL usage"]
    rows: Annotated[list[UsedRuleRow], "sorted by `right`"]


class UserRow(TypedDict):
    """A user who has a password or an ACL of their own, or is a super user."""

    user: Annotated[str, "the user name"]
    password: Annotated[bool, "whether the user has a password"]
    authentication: Annotated[str | None, "how the user can authenticate, such as `password`; null if nobody can"]
    super: Annotated[bool, "whether the user is a super user"]
    rights: Annotated[int, "the number of ACLs for this user"]
    quotas: Annotated[dict[str, float] | None, "the user's quotas; null if you may not describe the cluster's configs"]


OtherQuotaRow = TypedDict(
    "OtherQuotaRow",
    {"for": Annotated[str, "the entity that the quotas apply to"], "quotas": Annotated[dict[str, float], "the quotas"]},
)
OtherQuotaRow.__doc__ = "Quotas for an entity other than a single user."


class UsersResponse(PageNumbers):
    """The users and their quotas."""

    open: Annotated[bool, "whether authorization is disabled"]
    rows: Annotated[list[UserRow], "sorted by name"]
    other_quotas: Annotated[list[OtherQuotaRow], "at most 100"]


class AccessCheckResponse(TypedDict):
    """Whether a user may perform an operation, and the ACL that decides it."""

    allowed: Annotated[bool, "whether the operation is allowed"]
    text: Annotated[str, "the result as a sentence"]
    why: Annotated[str, "the reason"]
    rule: Annotated[RuleRow | None, "the deciding ACL"]
    other_hosts: Annotated[list[str], "without `host`, the addresses for which the answer is the opposite"]
    command: Annotated[str | None, "the equivalent `nebula` command"]
