"""`nebula acl list|add|remove|check`: manages and tests ACLs."""

import re
import shlex
import unicodedata
from functools import partial
from typing import Any, BinaryIO

import click

from nebula.cli.advice import advise
from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import format_count, output_option, printable, show
from nebula.cli.running import UNHEALTHY
from nebula.client import NebulaClient
from nebula.client.core.administration.acls import KINDS, OPERATIONS, THE_CLUSTER, Acl, AclFilter
from nebula.errors.client import NotAuthorised
from nebula.model import TOPIC_NAME
from nebula.records.letters import LETTER_PREFIX, LETTER_SOURCES
from nebula.records.retries import PREFIX as RETRY_PREFIX
from nebula.records.retries import RetryOwner
from nebula.records.schedules import target_of
from nebula.text_files import UnclearText, decode_text

AT = "nebula.cli.commands.acl:"
COMMANDS = {
    "list": (AT + "list_", "List ACLs."),
    "add": (AT + "add", "Add an ACL that allows or denies operations."),
    "remove": (AT + "remove", "Remove ACLs."),
    "check": (AT + "check", "Check whether a user is authorized, and by which ACL."),
}
PREFIX = click.option(
    "--prefix", is_flag=True, help="Treat NAME as a prefix: `orders.` matches orders.new, orders.paid and so on."
)
DENY = click.option("--deny", is_flag=True, help="Deny instead of allow. A deny ACL overrides all allow ACLs.")
HOST = click.option("--host", default="*", help="Apply only to clients at this IP address (default: any).")

TOPIC_LETTERS = "Topic names consist of ASCII letters, digits, '.', '_' and '-'"
CURLY = "“”„‘’‚«»"
COMMENT = re.compile(r"""('[^']*'|"(?:\\.|[^"\\])*"|\\.#*)|(?<!\S)#.*""")
"""Matches quoted text, which stays, or a comment.
As in a shell, # begins one only where a word could begin: `team#1` is a name."""


@click.group(cls=LazyGroup, commands_at=COMMANDS)
def acl() -> None:
    """Manage and test ACLs. They apply only when authentication is enabled."""


def principal(user: str) -> str:
    """Return `User:alice` for `alice`. A name that has a principal type is returned unchanged."""
    return user if ":" in user else f"User:{user}"


def parse_operations(text: str) -> list[str]:
    """Parse a comma-separated list of operations. :raises click.UsageError: one of them does not exist."""
    known = [word for word in OPERATIONS if word != "any"]
    found = [word.strip().lower().replace("_", "-") for word in text.split(",")]
    for word in found:
        if word not in known:
            raise click.UsageError(f"{word!r} is not an ACL operation. Choose from {', '.join(known)}.")
    return found


def parse_resource(kind: str, name: str | None) -> tuple[str, str]:
    """Parse an ACL's resource type and name. :raises click.UsageError: the type is unknown, or needs a name."""
    known = [word for word in KINDS if word != "any"]
    given, kind = kind, kind.lower().replace("_", "-")
    if kind not in known:
        raise click.UsageError(
            f"{given!r} is not a resource type. Choose from {', '.join(known)}; for example: topic {given}."
        )
    if kind == "cluster":
        return kind, THE_CLUSTER
    if not name:
        raise click.UsageError(f"The {kind} name is missing. Give a name, or '*' for every {kind}.")
    return kind, name


def row_of(rule: Acl) -> dict[str, Any]:
    """Return the row that displays an ACL."""
    return {
        "user": rule.principal.removeprefix("User:"),
        "may": "yes" if rule.allow else "no",
        "do": rule.operation,
        "kind": rule.kind,
        "name": None if rule.kind == "cluster" else rule.name + ("..." if rule.prefix else ""),
        "host": rule.host,
    }


def reject_invisible_characters(what: str, word: str, consequence: str = "so the ACL would not match") -> None:
    """Reject a name with invisible or typographic characters, because a deny ACL for it would deny nothing."""
    suspicious = [letter for letter in word if not letter.isprintable()] + [
        end for end in word[:1] + word[-1:] if end in CURLY
    ]
    if suspicious:
        letter = unicodedata.name(suspicious[0], f"U+{ord(suspicious[0]):04X}").lower()
        raise click.UsageError(
            f"The {what} {word!r} contains an unexpected character ({letter}), {consequence}. Retype it."
        )


def unmatchable_topic(name: str, for_prefix: str) -> str:
    """Why an ACL for this topic name could never match; empty if it can. `for_prefix` says how to ask for a prefix."""
    if name == "*" or TOPIC_NAME.fullmatch(name):
        return ""
    advice = f"To match a prefix, omit the * and {for_prefix}" if name.endswith("*") else TOPIC_LETTERS
    return f"{name!r} is not a valid topic name, so the ACL would never match. {advice}."


def bare_user(text: str) -> str:
    """A user's name, which may be given as its principal: `User:alice` is alice."""
    return text[len("user:") :] if text.lower().startswith("user:") else text


def parse_rules(
    user: str, operations: str, kind: str, name: str | None, prefix: bool, deny: bool, host: str
) -> list[Acl]:
    """Return an ACL for each operation. :raises click.UsageError: an argument is invalid."""
    kind, name = parse_resource(kind, name)
    for what, word in (("user", user), (kind, name), ("host", host)):
        reject_invisible_characters(what, word)
    if kind == "topic" and (warning := unmatchable_topic(name, "add --prefix")):
        if deny or not name.isascii():  # nobody would notice that it denies nothing
            raise click.UsageError(warning)
        advise(warning)
    if (bare := bare_user(user)) != user:  # `user:alice` would be a principal type that no client has
        user = f"User:{bare}"
    return [Acl(principal(user), each, kind, name, prefix, not deny, host) for each in parse_operations(operations)]


@click.command(add_help_option=False)
@click.argument("user")
@click.argument("operations")
@click.argument("kind")
@click.argument("name", required=False)
@PREFIX
@DENY
@HOST
def acl_file_line(**_words: object) -> None:
    """The syntax of one line of an ACL file. This command is parsed, but never run."""


def read_acl_file(file: BinaryIO) -> list[Acl]:
    """Parse a file with one ACL on each line. Empty lines and comments, which begin with #, are ignored.

    :raises click.ClickException: a line is invalid.
    """
    where = getattr(file, "name", "standard input")
    try:
        text = decode_text(file.read())
    except UnclearText as error:
        raise click.ClickException(f"{where}: {error}") from error
    rules: list[Acl] = []
    for number, line in enumerate(text.splitlines(), 1):
        try:
            if words := shlex.split(COMMENT.sub(r"\1", line.lstrip("\ufeff"))):  # concatenated files have several BOMs
                rules += parse_rules(**acl_file_line.make_context("add", words).params)
        except (ValueError, click.UsageError) as error:
            why = error.format_message() if isinstance(error, click.UsageError) else str(error)
            raise click.ClickException(f"{where}, line {number}: {why.rstrip('.')}. Nothing was added.") from error
    return rules


@click.command("list")
@click.argument("user", required=False)
@brokers_option
@output_option
def list_(user: str | None, brokers: BrokerList, output: str) -> None:
    """List all ACLs, or those of USER. ACLs that apply to all users have the user `*`."""
    with connect(brokers) as client:
        rules = client.acls(AclFilter(principal(user) if user else None))
    show([row_of(rule) for rule in rules], output, "no ACLs: only super users are authorized")


@click.command()
@click.argument("user", required=False)
@click.argument("operations", required=False)
@click.argument("kind", required=False)
@click.argument("name", required=False)
@PREFIX
@DENY
@HOST
@click.option(
    "--file",
    type=click.File("rb"),
    help="Add the ACLs in this file (- for standard input). Each line has the arguments of one `nebula acl add`.",
)
@brokers_option
def add(
    user: str | None,
    operations: str | None,
    kind: str | None,
    name: str | None,
    prefix: bool,
    deny: bool,
    host: str,
    file: BinaryIO | None,
    brokers: BrokerList,
) -> None:
    """Allow USER to perform OPERATIONS on a resource.

    USER '*' means all users. OPERATIONS is a list such as read,write, or all.
    The resource is, for example, topic NAME, group NAME or cluster.
    """
    if file is not None:
        if user is not None or prefix or deny or host != "*":
            raise click.UsageError("With --file, put the users and options such as --deny on the lines of the file.")
        rules = read_acl_file(file)
    elif user is None or operations is None or kind is None:
        raise click.UsageError(
            "Specify a user, operations and a resource, as in `nebula acl add alice read topic orders`."
        )
    else:
        rules = parse_rules(user, operations, kind, name, prefix, deny, host)
    with connect(brokers) as client:
        client.add_acls(rules)
    click.echo(f"added {format_count(len(rules), 'ACL')}", err=True)


@click.command()
@click.argument("user")
@click.argument("operations", required=False)
@click.argument("kind", required=False)
@click.argument("name", required=False)
@click.option(
    "--exact",
    is_flag=True,
    help="Remove only the ACL that `nebula acl add` creates with the same arguments and options.",
)
@PREFIX
@DENY
@HOST
@click.option("--yes", is_flag=True, help="Remove the ACLs. Without --yes, only list them.")
@brokers_option
@output_option
def remove(
    user: str,
    operations: str | None,
    kind: str | None,
    name: str | None,
    exact: bool,
    prefix: bool,
    deny: bool,
    host: str,
    yes: bool,
    brokers: BrokerList,
    output: str,
) -> None:
    """Remove all ACLs of USER, or only those that match OPERATIONS, KIND and NAME."""
    if (prefix or deny or host != "*") and not exact:
        raise click.UsageError(
            "--prefix, --deny and --host require --exact: without it, all ACLs that match the arguments are removed"
        )
    if exact and not kind:
        raise click.UsageError("--exact requires the operations and the resource, as in `nebula acl add`")
    resource_kind, resource_name = parse_resource(kind, name if exact else name or "*") if kind else ("any", None)
    filters = [
        AclFilter(principal(user), each, resource_kind, resource_name if name or resource_kind == "cluster" else None)
        for each in (parse_operations(operations) if operations else ["any"])
    ]
    if exact:
        pattern = "prefix" if prefix else "literal"
        filters = [each._replace(pattern=pattern, allow=not deny, host=host) for each in filters]
    with connect(brokers) as client:
        rules = [rule for each in filters for rule in (client.remove_acls(each) if yes else client.acls(each))]
    show([row_of(rule) for rule in rules], output, "no matching ACLs")
    if rules:
        done = f"removed {format_count(len(rules), 'ACL')}"
        advise(done if yes else "nothing was changed; add --yes to remove these ACLs", is_dry_run=not yes)


@click.command()
@click.argument("user")
@click.argument("operation")
@click.argument("kind")
@click.argument("name", required=False)
@click.option("--host", default="", help="Check for a client at this IP address.")
@brokers_option
def check(user: str, operation: str, kind: str, name: str | None, host: str, brokers: BrokerList) -> int:
    """Check whether USER is authorized to perform OPERATION on a resource, and show the deciding ACL.
    Exits with status 10 if not."""
    from nebula.cluster.access import acls as rules
    from nebula.cluster.access.letter_topics import unreadable_topics
    from nebula.cluster.access.retry_topics import decide_by_owner

    kind, name = parse_resource(kind, name)
    name = (target_of(name) or name) if kind == "topic" else name  # a schedule topic has the ACLs of its target
    (operation_name,) = parse_operations(operation)[:1]
    with connect(brokers) as client:
        owner = _retry_owner(client, name) if kind == "topic" else None
        letters = _letter_configs(client, name) if (kind, operation_name) == ("topic", "read") else {}
        matching = client.acls(AclFilter() if owner or letters else AclFilter(kind=kind, name=name, pattern="match"))
        configs = client.node_configs(client.nodes()[0].id)
    super_users = [
        each.strip() for each in ((configs["super.users"].value or "") if "super.users" in configs else "").split(";")
    ]
    acls = rules.Acls()
    acls.apply(rules.AddRules(tuple(map(_as_broker_rule, matching))))
    requester, resource = rules.Requester(principal(user), host), rules.Resource(KINDS[kind])
    decide, requested = (
        partial(rules.decide_access, acls, super_users, requester),
        rules.Operation(OPERATIONS[operation_name]),
    )
    name = next(unreadable_topics(name, letters, decide), name) if letters else name
    verdict = decide(requested, resource, name) if owner is None else decide_by_owner(owner, requested, decide)
    explanation = rules.explain_decision(user, requested, resource, name, verdict)
    click.echo(f"{'yes' if verdict.allowed else 'no'}: {printable(explanation)}")
    if verdict.rule is not None:
        click.echo(f"by the ACL: {printable(rules.describe_rule(verdict.rule))}")
    else:
        click.echo(f"{printable(user)} is a super user" if verdict.allowed else "no ACL allows it")
    return 0 if verdict.allowed else UNHEALTHY


def _retry_owner(client: NebulaClient, name: str) -> RetryOwner | None:
    """The group whose permissions apply to a retry topic, with those of its topics that exist."""
    if not name.startswith(RETRY_PREFIX) or name not in (topics := client.topics()):
        return None
    try:
        owner = RetryOwner.of(name, {key: each.value or "" for key, each in client.topic_configs(name).items()})
    except NotAuthorised:
        click.echo(f"not verified: whether {name} is a retry topic, for which a group's ACLs count too", err=True)
        return None
    return owner and owner._replace(topics=tuple(each for each in owner.topics if each in topics))


def _letter_configs(client: NebulaClient, name: str) -> dict[str, str]:
    """The config that lists the topics whose records a dead letter topic has copies of, if this is one."""
    if not name.startswith(LETTER_PREFIX) or name not in client.topics():
        return {}
    try:
        config = client.topic_configs(name).get(LETTER_SOURCES)
    except NotAuthorised:
        click.echo(f"not verified: whether {name} has copies of topics whose ACLs count too", err=True)
        return {}
    return {LETTER_SOURCES: config.value} if config and config.value else {}


def _as_broker_rule(rule: Acl) -> Any:
    from nebula.cluster.access.acls import Operation, Pattern, Resource, Rule

    pattern = Pattern.PREFIXED if rule.prefix else Pattern.LITERAL
    operation, kind = Operation(OPERATIONS[rule.operation]), Resource(KINDS[rule.kind])
    return Rule(rule.principal, rule.host, operation, kind, pattern, rule.name, rule.allow)
