"""Refuses a plan that would lock out the user who applies it, so that no rerun could finish or undo it."""

from collections.abc import Collection, Iterator, Sequence

from nebula.cli.apply.declaration import Declaration, Mistake
from nebula.cli.apply.plan import ClusterChange, Step
from nebula.client import Acl
from nebula.client.core.administration.acls import OPERATIONS, THE_CLUSTER
from nebula.cluster.access.acls import ANYBODY, ANYWHERE, EVERY, IMPLIED_BY, Operation

Permission = tuple[str, str, str]
"""An operation, a kind of resource, and a name."""
ALTER_CLUSTER: Permission = ("alter", "cluster", THE_CLUSTER)


def check_own_access(file: Declaration, acls: Collection[Acl], changes: Sequence[ClusterChange], user: str) -> None:
    """Compare the user's permissions before and after the changes. `acls` are the present ones.

    :raises Mistake: a change takes away the user's password, or a permission that a rerun needs.
    """
    for change in changes:
        if change.step is Step.SET_PASSWORDS and change.name == user:
            advice = "Change it with `nebula user passwd`"
            raise Mistake(change.path, f"The command runs as this user, and a new password would lock it out. {advice}")
    principals = f"User:{user}", ANYBODY
    before = {acl for acl in acls if acl.principal in principals}
    own = [change for change in changes if change.kind == "acl" and change.name in principals]
    if not own or not _allows(before, ALTER_CLUSTER):  # only a super user changes ACLs without that, and needs none
        return
    after = before.symmetric_difference(change.value for change in own)
    for needed in _needed_permissions(file):
        if _allows(before, needed) and not _allows(after, needed):
            cause = next(
                each for each in own if _matches(each.value, needed) and each.value.allow == (each.action == "remove")
            )
            if cause.action == "remove":
                text = f"--prune would remove its own ACL ({cause.detail}). Add that user's ACLs to the file"
            else:
                text = f"this ACL ({cause.detail}) would lock it out. Remove the ACL"
            raise Mistake(cause.path, f"The command runs as {user}, and {text}, or run the command as another user")


def _needed_permissions(file: Declaration) -> Iterator[Permission]:
    """The permissions with which the command changes ACLs, and reads what the file declares."""
    yield from (ALTER_CLUSTER, ("describe", "cluster", THE_CLUSTER))
    if file.defaults is not None or file.quotas is not None:
        yield "describe-configs", "cluster", THE_CLUSTER
    yield from ((each, "topic", name) for name in file.topics for each in ("describe", "describe-configs"))
    yield from (("describe-configs", "group", name) for name in file.groups)


def _allows(acls: Collection[Acl], needed: Permission) -> bool:
    return {acl.allow for acl in acls if _matches(acl, needed)} == {True}


def _matches(acl: Acl, needed: Permission) -> bool:
    """Whether an ACL applies. The user's address is unknown, so an ACL for one host counts only if it allows."""
    operation, kind, name = needed
    implying = IMPLIED_BY.get(Operation(OPERATIONS[operation]), ()) if acl.allow else ()
    return (
        acl.kind == kind
        and (name.startswith(acl.name) if acl.prefix else acl.name in (name, EVERY))
        and (acl.operation in (operation, "all") or OPERATIONS.get(acl.operation) in implying)
        and (acl.allow or acl.host == ANYWHERE)
    )
