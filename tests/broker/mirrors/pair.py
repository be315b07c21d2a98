"""A source and a cluster that mirrors it, both in this process, with short intervals."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

from nebula.broker.mirrors import comparison, fetcher, synchronizer
from nebula.client import NebulaClient
from nebula.testing import Broker
from nebula.testing.directories import new_directory, remove_directory
from nebula.testing.processes import eventually, free_base
from tests.backup.test_backup import records
from tests.cli.running import Ran, nebula


@contextlib.contextmanager
def short_intervals() -> Iterator[None]:
    with (
        mock.patch.multiple(synchronizer, ROUND_S=0.1, PROMOTING_ROUND_S=0.05, POLL_S=0.02, SETTLE_S=1.0),
        mock.patch.object(comparison, "STILL_S", 0.1),
        mock.patch.multiple(
            fetcher,
            ASSIGN_S=0.02,
            METADATA_S=0.1,
            URGENT_METADATA_S=0.02,
            MAX_RETRY_S=0.1,
            MAX_WAIT_MS=50,
            GATHER_S=0.01,
        ),
        mock.patch("nebula.operations.promotion.POLL_S", 0.03),
    ):
        yield


class Side:
    """One cluster of a pair. It keeps its ports and its directory across restarts."""

    def __init__(self, folder: Path, nodes: int, **settings: Any) -> None:
        self.folder = folder
        self.base = free_base(nodes)
        self._nodes = nodes
        self._settings = {"offsets_partitions": 1, **settings}
        self.bootstrap = ",".join(f"127.0.0.1:{self.base + 2000 + number}" for number in range(nodes))

    def start(self, **login: Any) -> None:
        self.broker = Broker(self._nodes, base=self.base, directory=str(self.folder), **self._settings).start()
        self.client: NebulaClient = self.broker.client(**login)

    def stop(self) -> None:
        self.broker.stop()

    def run(self, *words: str) -> Ran:
        return nebula(*words, "-b", self.bootstrap)

    def mirror(self, *words: str) -> str:
        """Run `nebula mirror`, which must succeed. Return all its output."""
        result = self.run("mirror", *words)
        assert result.code == 0, result
        return result.out + result.err

    def status(self, name: str) -> dict[str, Any]:
        return next(mirror for mirror in self.client.report("mirrors")["mirrors"] if mirror["name"] == name)

    def partition(self, name: str, topic: str) -> dict[str, Any]:
        """The status of a topic's first partition. :raises IndexError: it is not mirrored."""
        return [row for row in self.status(name)["partitions"] if row["topic"] == topic][0]  # noqa: RUF015

    def problems(self) -> str:
        """The texts of the mirrors' health problems."""
        return " ".join(
            problem["text"] for problem in self.client.report("cluster")["troubles"] if problem["kind"] == "mirror"
        )


class Pair(contextlib.ExitStack):
    """`new` knows `old` under each of the `names`, and `old` knows `new` as "new". Neither is started."""

    def __init__(self, *names: str, nodes: int = 1, **settings: Any) -> None:
        super().__init__()
        self.folder = Path(new_directory())
        self.callback(remove_directory, str(self.folder))
        self.enter_context(short_intervals())
        self.sources = self.folder / "sources.toml"
        self.old = Side(self.folder / "old", 1, sources_file=str(self.sources), **settings)
        self.new = Side(self.folder / "new", nodes, sources_file=str(self.sources), **settings)
        tables = {"new": self.new.bootstrap} | dict.fromkeys(names or ["old"], self.old.bootstrap)
        self.sources.touch(0o600)
        self.sources.write_text("".join(f'[{name}]\nbrokers = "{brokers}"\n' for name, brokers in tables.items()))

    def start(self, **login: Any) -> Pair:
        for side in (self.old, self.new):
            side.start(**login)
            self.callback(side.stop)
        return self

    def wait_for_copy(self, topic: str) -> None:
        """Wait until both clusters have the same offsets, and check that they have the same records."""
        old, new = self.old.client, self.new.client
        eventually(
            f"{topic} is copied",
            lambda: topic in new.topics(internal=True) and new.offsets(topic) == old.offsets(topic),
        )
        assert records(new, topic) == records(old, topic)
