"""Every command, flag, setting, metric and error code that a page of the manual names exists."""

import re
from collections.abc import Iterator
from dataclasses import fields
from functools import cache

import click
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.monitoring.metrics import METRICS
from nebula.broker.settings import SETTABLE
from nebula.cli.main import ALIASES, root
from nebula.client import Settings
from nebula.errors.registry import REGISTRY
from nebula.tap import Options
from tests.support import ROOT
from tests.system.manual.pages import site_text

TIER = "quick"

UNCHECKED = {"configs.md", "differences.md"}
"""Pages that are generated from the code. The second names what Nebula lacks."""
PAGES = [ROOT / "README.md", *(page for page in sorted((ROOT / "docs").rglob("*.md")) if page.name not in UNCHECKED)]
BLOCK = re.compile(r"^ *```(\w*)[^\n]*\n(.*?)^ *```$|\n\n((?: {4}[^\n]*\n)+)", re.M | re.S)
FLAG = re.compile(r"(?<![\w-])(--[a-z][a-z0-9-]*|-[a-zA-Z])(?![\w-])")
COMMAND = re.compile(r"(?:^|[|&;] |\$ |/bin/)(?:[A-Z_]+=\S+ )*(nebula|twistd [^|;]*?nebula) ([^|;&#]*)")
NODE_FLAGS = {f"--{name.rstrip('=')}" for name in Options().longOpt}
NODE_SETTINGS = {"id", *(setting.name for setting in SETTABLE)}
FOREIGN = re.compile(
    r"--command-config|--expire|--renew|--renewer-principal"  # Kafka's tools
    r"|allow\.auto\.create\.topics|allow\.everyone\.if\.no\.acl\.found|default\.api\.timeout\.ms"
    r"|group\.remote\.assignor|max\.request\.size|share\.acquire\.mode|ssl_cafile|MSG_SIZE_TOO_LARGE"
    r"|(broker|task|worker|result|control|event)_\w+|autoretry_for|reject_on_worker_lost|visibility_timeout"  # Celery
    r"|(auto\.commit|max\.poll)\.interval\.ms|(delivery|request)\.timeout\.ms|fetch\.max\.wait\.ms"
    r"|max\.partition\.fetch\.bytes|partition\.assignment\.strategy|replica\.selector\.class"
    r"|exactly\.once\.source\.support|exactly_once_v2|shop\.public\.orders|wal_level"  # Connect, Streams and Debezium
    r"|config\.properties\.exclude"  # MirrorMaker 2
    r"|nebula_key"  # the header of a Celery task, which is no metric
    r"|airflow_local_settings"  # Airflow
    r"|field_serializer"  # pydantic
    r"|fresh_connections|on_commit|patch_all"  # the tutorial's Django application, and gevent
    r"|record_payment|processing_guarantee"  # the tutorial's shop, and Quix Streams
    r"|socket\.(connection\.setup\.)?timeout\.ms|retry\.backoff\.ms"  # librdkafka and Java
    r"|test_rolling|NEBULA_KAFKA_TESTS|NEBULA_RECURRING_RULES"  # Nebula's own tests
    r"|--loads|--systems"  # benchmarks/traffic.py
    r"|check_durable|id_1|read_csv"  # a function of the tests, a column and a function of DuckDB
)
"""Names that belong to other programs."""


@cache
def source_words() -> frozenset[str]:
    """Return the names and flags that occur in Nebula's source and examples, with and without their dots."""
    paths = (*ROOT.glob("nebula/**/*.py"), *ROOT.glob("examples/**/*.py"))
    separators = bytes(byte if chr(byte).isalnum() or chr(byte) in "_.-" else ord(" ") for byte in range(128))
    text = b" ".join(path.read_bytes() for path in paths).translate(separators.ljust(256)).decode()
    words = {word.rstrip(".") for word in set(text.split())}
    return frozenset({*words, *(part for word in words for part in word.split("."))})


@cache
def subcommand(group: click.Group, name: str) -> click.Command | None:
    return group.get_command(click.Context(group), name)


def flags_of(command: click.Command) -> set[str]:
    own = {
        "-h",
        "--help",
        *(flag for parameter in command.params for flag in (*parameter.opts, *parameter.secondary_opts)),
    }
    return own | NODE_FLAGS if command.name in ("node", "systemd") else own  # these two pass flags on to a node


@cache
def all_flags(command: click.Command = root) -> set[str]:
    """Return the flags of a command and of all its subcommands."""
    flags = set(flags_of(command))
    if isinstance(command, click.Group):
        for name in command.list_commands(click.Context(command)):
            flags |= all_flags(subcommand(command, name))
    return flags


def unknown_in_command(program: str, arguments: str) -> Iterator[str]:
    """Yield the subcommand or the flags of one command line that do not exist."""
    arguments = re.sub(r"'[^']*'|\"[^\"]*\"| -- .*", "", arguments)
    command: click.Command = root
    first, _, rest = arguments.partition(" ") if program == "nebula" else ("node", "", "")
    for word in f"{ALIASES.get(first, first)} {rest}".split():
        if not isinstance(command, click.Group) or not re.fullmatch(r"[a-z][a-z-]*", word):
            break
        child = subcommand(command, word)
        if child is None:
            yield f"{program} {arguments.strip()}"
            return
        command = child
    known = flags_of(command) if command is root else all_flags(command)
    yield from (f"{command.name} {flag}" for flag in FLAG.findall(arguments) if flag not in known)


def unknown_in_span(span: str) -> Iterator[str]:
    """Yield the unknown names of inline code that is a flag, a setting, a config or a variable."""
    first, _, rest = span.partition(" ")
    if first.startswith("--"):
        flag = first.partition("=")[0]
        if flag not in all_flags() and flag not in source_words():
            yield flag
    elif isinstance(subcommand(root, first), click.Group) and re.match(r"[a-z-]+( |$)", rest):
        yield from unknown_in_command("nebula", span)
    elif (name := re.fullmatch(r"([a-z]+(?:_[a-z0-9]+)+|[a-z]+(?:\.[a-z]+){2,})(?: ?=.*)?", span)) is not None:
        if name[1] not in source_words() and not name[1].startswith(("nebula_", "nebula.", "tests.")):
            yield name[1]


def unknown_names(page: str) -> set[str]:
    """Return the names in a page's text that Nebula does not have."""
    blocks = BLOCK.findall(page)
    prose = BLOCK.sub("\n", page)
    spans = [" ".join(span.split()) for span in re.findall(r"`([^`]+)`", prose)]
    lines = [
        line.strip()
        for kind, fenced, indented in blocks
        for line in (fenced + indented).replace("\\\n", " ").splitlines()
        if kind in ("", "sh", "bash") or line.startswith("$ ")
    ]
    unknown = {name for span in spans for name in unknown_in_span(span)}
    for line in (*spans, *lines):
        for program, arguments in COMMAND.findall(line):
            unknown.update(unknown_in_command(program, arguments))

    settings = NODE_SETTINGS | {field.name for field in fields(Settings)}
    unknown |= set(re.findall(r"\bsetting(?:\]\(settings\.md\))?\s`([a-z_]+)[`=]", prose)) - settings
    for text in (text for kind, text, _ in blocks if kind == "toml" and re.search(r"^id = ", text, re.M)):
        unknown |= set(re.findall(r"^(\w+) = ", text, re.M)) - NODE_SETTINGS
    variables = set(re.findall(r"\bNEBULA_[A-Z_]+\b", page)) - {f"NEBULA_{name.upper()}" for name in NODE_SETTINGS}
    alerts_and_errors = set(re.findall(r"\bNebula[A-Z]\w+|\b[A-Z]+(?:_[A-Z]+){2,}\b(?![`=])", prose))
    unknown |= (variables | alerts_and_errors) - source_words()
    for metric in re.findall(r"`(nebula_\w+)[`{]", prose):
        name = re.sub(r"_(total|bucket|sum|count)$", "", metric)
        if not any(
            known_metric in (metric, name) or (metric.endswith("_") and known_metric.startswith(metric))
            for known_metric in METRICS
        ):
            unknown.add(metric)
    unknown |= set(re.findall(r"NEB-\d+", page)) - set(REGISTRY)
    return {name for name in unknown if not FOREIGN.fullmatch(name)}


class NameTests(SynchronousTestCase):
    """The README and all pages of the manual."""

    def test_all_names_exist(self) -> None:
        """If this failed, a reader would type a name from the manual, and Nebula would not know it."""
        found = {page.name: sorted(unknown_names(site_text(page))) for page in PAGES}
        unknown = {page: names for page, names in found.items() if names}
        self.assertFalse(unknown, f"correct these names, or add those of other programs to FOREIGN: {unknown}")

    def test_each_kind_is_checked(self) -> None:
        """If this failed, the test above would pass although a page names something that does not exist."""
        for page, name in (
            ("Start it with `--http-origins URL`.", "--http-origins"),
            ("Run `nebula topic purge orders`.", "nebula topic purge orders"),
            ("Run `group rewind`.", "nebula group rewind"),
            ("```sh\nnebula topic list --throttle 5\n```", "list --throttle"),
            ("```console\n$ twistd -n nebula --id n1 --yes\n```", "node --yes"),
            ("The setting `timeout_s`.", "timeout_s"),
            ('```toml\nid = "n1"\npeer = "n2"\n```', "peer"),
            ("Set `retention.max.ms=5`.", "retention.max.ms"),
            ("Set `NEBULA_BROKER`.", "NEBULA_BROKER"),
            ("Watch `nebula_lag_total`.", "nebula_lag_total"),
            ("The alert NebulaIsSlow fires.", "NebulaIsSlow"),
            ("It fails with NEB-9999.", "NEB-9999"),
            ("It fails with TOO_MANY_TOPICS.", "TOO_MANY_TOPICS"),
        ):
            self.assertEqual(unknown_names(page), {name}, page)
