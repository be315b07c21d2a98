"""StorageService: the data directory, with its lock and the threads that sync it."""

from collections.abc import Callable, Iterable

from nebula.broker.disk.data_directory import DataDirectory
from nebula.broker.lifecycle.components.environment import NodeEnvironment
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.process.counters import Sample


class StorageService(NodeService):
    """Holds the lock of the data directory from its creation until `stopService`."""

    def __init__(
        self,
        env: NodeEnvironment,
        *,
        on_disk_error: Callable[[BaseException], None],
        on_free_space: Callable[[], None],
    ) -> None:
        """:param on_free_space: called when a full disk has space again.
        :raises StartRefused: the directory cannot be used, or is in use.
        """
        self.data = DataDirectory(
            env.settings.data_dir, env.settings.open_files, env.reactor, on_disk_error, env.system
        )
        self._on_free_space = on_free_space

    def startService(self) -> None:
        super().startService()
        self.data.sign()

    def tick(self) -> None:
        self.data.disk.descriptors.fill_reserve()
        if self.data.space.tick():
            self._on_free_space()

    def stopService(self) -> None:
        super().stopService()
        self.data.stop()
        self.data.release()

    def samples(self) -> Iterable[Sample]:
        return self.data.samples()
