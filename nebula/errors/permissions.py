"""Messages for denied operations: the missing permission, and the command that grants it."""

import shlex

KINDS = {
    "TOPIC": "topic", "GROUP": "group", "CLUSTER": "cluster", "TRANSACTIONAL_ID": "transactional-id",
    "DELEGATION_TOKEN": "token", "USER": "user",
}  # fmt: skip
"""Kafka's resource types, as `nebula acl` spells them."""
OPERATION_PHRASES = {
    "ALL": "perform any operation on", "READ": "read", "WRITE": "write", "CREATE": "create", "DELETE": "delete",
    "ALTER": "alter", "DESCRIBE": "describe", "CLUSTER_ACTION": "act as a node of",
    "DESCRIBE_CONFIGS": "describe the configs of", "ALTER_CONFIGS": "alter the configs of",
    "IDEMPOTENT_WRITE": "publish idempotently to", "CREATE_TOKENS": "create tokens for",
    "DESCRIBE_TOKENS": "describe the tokens of", "TWO_PHASE_COMMIT": "use two-phase commit with",
}  # fmt: skip
"""Kafka's operations, as they read in a sentence."""
CLUSTER_OPERATION_PHRASES = {
    "CREATE": "create topics", "ALTER": "alter users, ACLs and nodes",
    "DESCRIBE_CONFIGS": "describe the cluster's configs",
    "ALTER_CONFIGS": "alter the cluster's configs", "IDEMPOTENT_WRITE": "publish idempotently",
    "CLUSTER_ACTION": "act as a node",
}  # fmt: skip
"""The wording of each operation on the cluster resource."""
TO_ALLOW = "Unless an ACL denies it, an administrator can allow it with:"
"""A client's words before a command that grants a permission. Kafka's responses do not say why they refuse."""


def user_name(principal: str) -> str:
    """The name of a principal without the prefix `User:`. Principals of other types are unchanged."""
    return principal.removeprefix("User:")


def describe_resource(resource: str, name: str) -> str:
    """Describe a resource, as in `topic orders`, `every topic` or `the cluster`."""
    if resource == "CLUSTER":
        return "the cluster"
    kind = KINDS[resource].replace("-", " ")
    return f"every {kind}" if name == "*" else f"{kind} {name}"


def describe_operation(operation: str, resource: str, name: str) -> str:
    """Describe an operation, as in `read topic orders`, or `create topics` for an operation on the cluster."""
    if resource == "CLUSTER" and operation in CLUSTER_OPERATION_PHRASES:
        return CLUSTER_OPERATION_PHRASES[operation]
    return f"{OPERATION_PHRASES[operation]} {describe_resource(resource, name)}"


def command(principal: str, operation: str, resource: str, name: str) -> str:
    """The command that grants a permission to a principal."""
    name_argument = "" if resource == "CLUSTER" else f" {shlex.quote(name)}"
    return (
        f"nebula acl add {shlex.quote(user_name(principal))} {operation.lower().replace('_', '-')} "
        f"{KINDS[resource]}{name_argument}"
    )


def denial_message(principal: str, operation: str, resource: str, name: str, denying_acl: str | None = None) -> str:
    """The message for a denied operation, with the command that grants it.

    :param denying_acl: the ACL that denies it, in words; empty if none does, and None if that is unknown.
    """
    denial = f"{user_name(principal)} is not authorized to {describe_operation(operation, resource, name)}."
    if denying_acl:
        return f"{denial} An administrator can remove this ACL: {denying_acl}."
    advice = TO_ALLOW if denying_acl is None else "To allow it, an administrator can run:"
    return f"{denial} {advice} {command(principal, operation, resource, name)}"
