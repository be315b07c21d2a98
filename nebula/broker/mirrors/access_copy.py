"""Copies the source's users, ACLs and quotas, for a mirror with `--access` or `--users`.

Each cluster keeps its own `admin`, and the users that were created there. A mirror removes only what it has copied.
Kafka exports no users, and before 2.6 no quotas.
"""

import json
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.apis.acls import MAX_ACLS_PER_REQUEST, parse_rule
from nebula.broker.mirrors.comparison import Comparison, abridge_names
from nebula.broker.mirrors.sources import SourceClient
from nebula.broker.security.clients.authentication import FIRST_USER
from nebula.broker.security.clients.stored_credentials import parse_credential
from nebula.client.core.administration.acls import Acl, AclFilter, acl_fields
from nebula.client.core.administration.admin import describe_quotas
from nebula.cluster.access.quotas import AlterQuotas, plain_entity
from nebula.cluster.access.users import DropCredential, SetCredential
from nebula.cluster.commands import Command
from nebula.cluster.mirrors import CopyMirrorAcls, MarkMirrorCopies
from nebula.errors.client import ClientError, NotAuthorised, UnsupportedByBroker
from nebula.errors.words import format_count
from nebula.model import NebulaError
from nebula.wire import errors

Submit = Callable[[Command], Awaitable[None]]
ACCESS = "access"
"""The name under which --accept takes the ACLs that are not copied."""
MAX_MARKS = 1000
"""The number of keys in one `MarkMirrorCopies`."""


def copy_key(*parts: object) -> str:
    """The key of a user, a quota or a group config in `MarkMirrorCopies`."""
    return json.dumps(parts)


async def mark_copies(name: str, submit: Submit, added: Sequence[str] = (), removed: Sequence[str] = ()) -> None:
    """Record which users, quotas or group configs the mirror `name` has copied.

    A copy is marked before it is made, and unmarked after it is removed, so that an interrupted round leaves no
    unmarked copy.
    """
    for first in range(0, max(len(added), len(removed)), MAX_MARKS):
        part = slice(first, first + MAX_MARKS)
        await submit(MarkMirrorCopies(name, tuple(added[part]), tuple(removed[part])))


async def copy_quotas(name: str, client: SourceClient, cluster: ClusterView, submit: Submit) -> list[str]:
    """Set the source's quotas here, and remove the copies of those that it has removed. Return notes on what is left
    out."""
    try:
        listing = await client.call(partial(describe_quotas, client.cluster))
    except UnsupportedByBroker:
        return ["quotas are not copied, because Kafka before 2.6 cannot list them. Set them with `nebula quota set`"]
    notes = []
    source_quotas = {plain_entity(tuple(sorted(quota.entity.items()))): quota.values for quota in listing}
    keys = {copy_key("quota", entity, limit) for entity, values in source_quotas.items() for limit in values}
    copied, local_quotas = cluster.state.mirrors.copies.get(name, set()), cluster.state.access.quotas.rows
    await mark_copies(name, submit, added=sorted(keys - copied))
    for entity, values in source_quotas.items():
        if not values.items() <= local_quotas.get(entity, {}).items():
            outcome = await cluster.submit(AlterQuotas(entity, tuple(values.items())))
            notes += [f"a quota is not copied: {outcome['error']}"] if "error" in outcome else []
    extra = 0
    for entity, limit in [(entity, limit) for entity, values in local_quotas.items() for limit in values]:
        if (key := copy_key("quota", entity, limit)) in copied and key not in keys:
            await submit(AlterQuotas(entity, ((limit, None),)))
            await mark_copies(name, submit, removed=[key])
        else:
            extra += key not in keys
    if extra:
        text = f"this cluster keeps {format_count(extra, 'quota')} that the source does not have"
        notes.append(f"{text}. Check them in `nebula quota list`")
    return list(dict.fromkeys(notes))


async def copy_users(name: str, client: SourceClient, cluster: ClusterView, submit: Submit) -> list[str]:
    """Make the users that the mirror has copied equal to those of a Nebula source. Return notes on what is left out.

    Each cluster keeps its own first user, and the users that were created there, so that its operators are never locked
    out. A user with exactly the source's credentials is an earlier copy, as after a switch back.
    """
    try:
        rows = await client.call(partial(client.core.admin.report, "credentials"))
    except NotAuthorised:
        rows = {}
    if not isinstance(rows, list):  # Kafka has no such report
        return [] if rows is None else ["users are not copied, because the source's user lacks `alter` on the cluster"]
    source_users: dict[str, dict[str, SetCredential]] = {}
    for row in rows:
        credential = parse_credential(json.dumps(row))
        source_users.setdefault(credential.user, {})[credential.mechanism] = credential
    local_users, copied = cluster.state.access.users.credentials, cluster.state.mirrors.copies.get(name, set())
    users = sorted({*source_users, *local_users} - {FIRST_USER})
    new_users = [
        user
        for user in users
        if copy_key("user", user) not in copied and local_users.get(user) in (None, source_users.get(user))
    ]
    local_only = {user for user in users if copy_key("user", user) not in copied}.difference(new_users)
    await mark_copies(name, submit, added=[copy_key("user", user) for user in new_users])
    for user in (user for user in users if user not in local_only):
        old, credentials = dict(local_users.get(user, {})), source_users.get(user, {})
        for mechanism in sorted(old.keys() | credentials.keys()):
            if old.get(mechanism) != credentials.get(mechanism):
                await submit(credentials.get(mechanism) or DropCredential(user, mechanism))
        await mark_copies(name, submit, removed=[] if credentials else [copy_key("user", user)])
    text = "these users have other passwords at the source, or do not exist there. Check them in `nebula user list`"
    return [f"{text}: {abridge_names(local_only)}"] if local_only else []


async def source_acls(client: SourceClient) -> list[Acl] | None:
    """The source's ACLs; None if it has no authorizer."""
    try:
        return await client.call(partial(client.core.acls.listed, AclFilter()))
    except ClientError as failure:
        if failure.kafka_code != errors.SECURITY_DISABLED:
            raise
        return None


async def copy_acls(
    name: str, client: SourceClient, cluster: ClusterView, submit: Submit, comparison: Comparison
) -> list[str]:
    """Make the ACLs that the mirror `name` has added equal to the source's, and return notes.
    One that cannot be copied is an obstacle.

    Other ACLs stay. They may be earlier copies, as after a restore,
    so a note reports those that the source does not have.
    """
    if (acls := await source_acls(client)) is None:
        return ["ACLs are not copied, because the source has no authorizer"]
    access = cluster.state.access
    notes = []
    source_rules = set()
    for acl in acls:
        try:
            source_rules.add(parse_rule(acl_fields(acl)))
        except NebulaError as error:
            comparison.add("configs", "ACLs are not copied", ACCESS, f"{' '.join(map(str, acl))} ({error})")
    if extra := access.acls.rules - source_rules - cluster.state.mirrors.acls.get(name, set()):
        owners = ", ".join(sorted({rule.principal.removeprefix("User:") for rule in extra}))
        text = f"this cluster keeps {format_count(len(extra), 'ACL')} that the source does not have"
        notes.append(f"{text}. Check these users in `nebula acl list`: {owners}")
    # A denial is added before, and removed after, the permissions that it restricts.
    added = sorted(source_rules - access.acls.rules, key=lambda rule: rule.allow)
    removed = sorted(cluster.state.mirrors.acls.get(name, set()) - source_rules, key=lambda rule: not rule.allow)
    for first in range(0, max(len(added), len(removed)), MAX_ACLS_PER_REQUEST):
        part = slice(first, first + MAX_ACLS_PER_REQUEST)
        await submit(CopyMirrorAcls(name, tuple(added[part]), tuple(removed[part])))
    named = {rule.principal.removeprefix("User:") for rule in source_rules if rule.principal.startswith("User:")}
    if users := named - access.users.credentials.keys() - {"*"}:
        text = "passwords are not copied. Create those users that need one with `nebula user add`"
        notes.insert(0, f"{text}: {', '.join(sorted(users))}")
    return notes
