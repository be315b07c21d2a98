"""Import paths of earlier releases. Programs import from them, and pickles refer to them.

Python consults the finder here only after it has found no file for a module.
"""

from __future__ import annotations

import sys
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType

MOVED = {
    "broker.clients": "from nebula.broker.kafka.server import NodeServer",
    "broker.peers": "from nebula.broker.network.peers import RaftServer",
    "broker.kafka.rights_reference": (
        "from nebula.broker.kafka.reference import acls_page as page\nif __name__ == '__main__': print(page(), end='')"
    ),
    "workers.entry": "from nebula.supervisor.entry import run",
    "client.consuming": "from nebula.client import Records",
    "client.core.coordinated_groups": "from nebula.client import MemberInfo",
    "client.core.instances": "from nebula.client.serialization.instances import *",
    "client.core.models": (
        "from nebula.client.serialization.instances import *\nfrom nebula.client.serialization.models import *"
    ),
    "client.core.text_forms": "from nebula.client.serialization.text_forms import *",
    "client.core.dead_letters": (
        "from nebula.client import Resent, Retry\nfrom nebula.client.core.jobs.policy import RetryRules as Rules"
    ),
    "client.core.backlog": ("from nebula.client.core.jobs.backlog import Backlog, FetchedJob as WorkItem"),
    "client.core.feed": "from nebula.client.core.jobs.source import SourceOptions as FeedOptions",
    "client.core.placement": "from nebula.client import Moving",
    "client.core.quorum": "from nebula.client import Quorum",
    "client.core.quotas": "from nebula.client import Quota",
    "client.core.rows": "from nebula.client._compat import LongRow, unpacked_as",
    "client.core.users": "from nebula.client import User",
    "client.transacting": "from nebula.client import Block as AwaitedTransactionBlock, Block as TransactionBlock",
    "client.face": (
        "from nebula.client.base import *\n"
        "from nebula.client.base import BaseClient as ClientFace, BaseRecords as RecordsFace"
    ),
}
"""The source of each former module, by its name below `nebula`."""
CORE_FOLDERS = {
    "administration": "acls admin bulk_requests groups open_transactions",
    "connections": "apis cluster connection network",
    "consuming": "consumer offsets positions start_offsets starts",
    "jobs": "progress resending",
    "membership": "commits coordinated_group group",
    "producing": "batches schedules sender transactions",
    "records": "building committed_batches",
}
"""The modules that 0.6.0 had directly in `nebula.client.core`, by their folder."""
RENAMED = {
    **{
        f"client.core.{name}": f"client.core.{folder}.{name}"
        for folder, names in CORE_FOLDERS.items()
        for name in names.split()
    },
    "client.core.job_retries": "client.core.jobs.queue.retry_topic",
    "client.core.job_scheduler": "client.core.jobs.queue.scheduler",
    "client.core.queue_dead_letters": "client.core.shares.dead_letter_topic",
    "client.core.share_group": "client.core.shares.member",
    "client.core.share_sessions": "client.core.shares.session",
}
"""The present name of each module that has moved as a whole. Both names give the same object."""
MOVED |= {
    former: f"import sys, nebula.{present} as module; sys.modules[__name__] = module"
    for former, present in RENAMED.items()
}


class MovedModules:
    """Finder and loader of the modules in `MOVED`."""

    def find_spec(self, name: str, _path: object = None, _target: object = None, /) -> ModuleSpec | None:
        package, _, rest = name.partition(".")
        if package != "nebula" or rest not in MOVED:
            return None
        return ModuleSpec(name, self)  # type: ignore[arg-type]  # importlib.abc takes too long to import

    def create_module(self, _spec: ModuleSpec) -> None:
        """Use Python's default."""

    def get_code(self, name: str) -> CodeType:
        """The module's code; ``python -m`` asks for it too."""
        return compile(MOVED[name.partition(".")[2]], f"<{name}>", "exec")

    def exec_module(self, module: ModuleType) -> None:
        exec(self.get_code(module.__name__), vars(module))


def install() -> None:
    """Make the former paths importable. Each package that has some calls this."""
    if not any(isinstance(finder, MovedModules) for finder in sys.meta_path):
        sys.meta_path.append(MovedModules())
