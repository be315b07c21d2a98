"""The folder of Kafka's jars."""

import os
import tempfile
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from tests.system.interop import java_tools

TIER = "full"
NEEDS = ("java",)


class JarTests(SynchronousTestCase):
    """Maven and the compiler are not run."""

    def test_a_folder_of_another_release(self) -> None:
        """If this failed, the older jars would come first on the class path,
        and the tests would run another Kafka than they name."""
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (folder / "programs" / "Driver").mkdir(parents=True)
        for name in ("kafka-clients-4.3.1.jar", "broker.jsa", "programs/Driver/complete", java_tools.MARK, "notes"):
            (folder / name).write_text("4.3.1")
        new = folder / f"kafka-clients-{java_tools.VERSION}.jar"
        self.patch(java_tools, "run", lambda *_arguments, **_options: new.touch())
        self.patch(java_tools, "_compile", lambda _folder: None)
        with mock.patch.dict(os.environ, NEBULA_JARS=str(folder)):
            java_tools.jars()
        self.assertEqual({path.name for path in folder.iterdir()}, {new.name, java_tools.MARK, "lock", "notes"})
