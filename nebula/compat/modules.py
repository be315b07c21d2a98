"""The import paths of earlier releases. Programs import from them, and pickles refer to them.

The package `nebula` calls `find_moved_module` after Python has found no file for one of its modules.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from pkgutil import resolve_name
from types import CodeType, ModuleType
from typing import Any

from nebula.compat.deprecation import warn_deprecated


@dataclass(frozen=True)
class MovedModule:
    """A former module, and its loader. All names of modules are relative to `nebula`."""

    since: str | None
    """The first release without the module. None suppresses the warning, for a path that only Nebula has used."""
    successor: str
    """The module that has its contents now."""
    others: Mapping[str, str] = field(default_factory=dict)
    """The names that the successor lacks, and their locations as "module:name"."""
    split_off: str | None = None
    """A second module that has part of its contents."""
    is_script: bool = False
    """Whether the module is run with ``python -m``."""

    def create_module(self, _spec: ModuleSpec) -> None:
        """Use Python's default."""

    def exec_module(self, module: ModuleType) -> None:
        """Replace the module by its successor, so that patching either changes both, or fill it if they differ."""
        if self.since is not None:
            warn_deprecated(module.__name__, since=self.since, advice=self._advice())
        successor = import_module(f"nebula.{self.successor}")
        if self.others or self.split_off or self.is_script or hasattr(successor, "__path__"):
            for source in filter(None, (self.split_off, self.successor)):
                contents = vars(import_module(f"nebula.{source}"))
                vars(module).update({name: each for name, each in contents.items() if not name.startswith("_")})
            vars(module).update({name: resolve_name(f"nebula.{path}") for name, path in self.others.items()})
        else:
            sys.modules[module.__name__] = successor

    def get_code(self, _name: str) -> CodeType:
        """Return the code that ``python -m`` runs."""
        spec: Any = find_spec(f"nebula.{self.successor}")
        return spec.loader.get_code(spec.name)

    def _advice(self) -> str:
        if self.is_script:
            return "see required-acls.md in the manual"
        if self.successor.startswith("broker."):
            return f"import from nebula.{self.successor}"
        return "import from nebula.client; the names that it does not export are internal"


CORE_FOLDERS = {
    "administration": "admin bulk_requests groups open_transactions",
    "connections": "apis cluster connection network",
    "consuming": "consumer offsets positions start_offsets starts",
    "jobs": "progress resending",
    "membership": "commits coordinated_group group",
    "producing": "batches schedules sender transactions",
    "records": "building committed_batches",
}
"""The modules that 0.6.0 had directly in `nebula.client.core`, and that have kept all their names, by their folder."""
MOVED = {
    "broker.clients": MovedModule("0.1.0", "broker.kafka.server"),
    "broker.peers": MovedModule("0.1.0", "broker.network.peers"),
    "broker.kafka.rights_reference": MovedModule("0.2.0", "compat.acls_script", is_script=True),
    "client.consuming": MovedModule("0.2.0", "client"),
    "client.core.coordinated_groups": MovedModule("0.2.0", "client"),
    "client.core.placement": MovedModule("0.2.0", "client"),
    "client.core.quorum": MovedModule("0.2.0", "client"),
    "client.core.quotas": MovedModule("0.2.0", "client"),
    "client.core.users": MovedModule("0.2.0", "client"),
    "client.transacting": MovedModule(
        "0.2.0", "client", {"TransactionBlock": "client:Block", "AwaitedTransactionBlock": "client:Block"}
    ),
    "client.core.rows": MovedModule("0.3.0", "compat.rows"),
    "client.face": MovedModule(
        "0.3.0", "client.base", {"ClientFace": "client.base:BaseClient", "RecordsFace": "client.base:BaseRecords"}
    ),
    "client.core.instances": MovedModule("0.5.0", "client.serialization.instances"),
    "client.core.models": MovedModule(
        "0.5.0", "client.serialization.models", split_off="client.serialization.instances"
    ),
    "client.core.text_forms": MovedModule("0.5.0", "client.serialization.text_forms"),
    "client.core.acls": MovedModule("0.7.0", "client.core.administration.acls", {"Wanted": "client:AclFilter"}),
    "client.core.backlog": MovedModule(
        "0.7.0", "client.core.jobs.backlog", {"WorkItem": "client.core.jobs.backlog:FetchedJob"}
    ),
    "client.core.dead_letters": MovedModule("0.7.0", "client", {"Rules": "client.core.jobs.policy:RetryRules"}),
    "client.core.feed": MovedModule(
        "0.7.0", "client.core.jobs.source", {"FeedOptions": "client.core.jobs.source:SourceOptions"}
    ),
    "client.core.job_retries": MovedModule("0.7.0", "client.core.jobs.queue.retry_topic"),
    "client.core.job_scheduler": MovedModule("0.7.0", "client.core.jobs.queue.scheduler"),
    "client.core.queue_dead_letters": MovedModule("0.7.0", "client.core.shares.dead_letter_topic"),
    "client.core.share_group": MovedModule("0.7.0", "client.core.shares.member"),
    "client.core.share_sessions": MovedModule("0.7.0", "client.core.shares.session"),
    **{
        f"client.core.{name}": MovedModule("0.7.0", f"client.core.{folder}.{name}")
        for folder, names in CORE_FOLDERS.items()
        for name in names.split()
    },
    # A supervisor of 0.4.0 that is still running starts its upgraded nodes through these.
    "workers": MovedModule(None, "supervisor", {"entry": "supervisor.entry:"}),
    "workers.entry": MovedModule(None, "supervisor.entry"),
    # The tests of earlier releases, which run against this code, import these.
    "client._compat": MovedModule(None, "compat.rows"),
    "moved": MovedModule(None, "compat.modules"),
}
"""Each former module by its name."""


def find_moved_module(name: str) -> ModuleSpec | None:
    """Return the spec of the former module with this full name, or None if there was no such module."""
    relative = name.removeprefix("nebula.")
    if relative not in MOVED:
        return None
    is_package = any(each.startswith(f"{relative}.") for each in MOVED)
    return ModuleSpec(name, MOVED[relative], is_package=is_package)  # type: ignore[arg-type]  # not a `Loader` subclass
