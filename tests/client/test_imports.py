"""The libraries that a program loads to publish."""

import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from nebula import native
from tests.client.server import Server

TIER = "quick"
PROGRAM = """
import sys
before = set(sys.modules)
from nebula import NebulaClient
with NebulaClient("127.0.0.1", int(sys.argv[1])) as client:
    client.publish("stars", "key", {"a": 1})
    client.publish_many("stars", [(None, "value")] * int(sys.argv[2]))
print(*{name.partition(".")[0] for name in set(sys.modules) - before if not name.startswith("_")})
"""


class ImportTests(SynchronousTestCase):
    def test_first_publish(self):
        """If this failed, each short program would take longer to start."""
        server = Server()
        self.addCleanup(server.close)
        command = [sys.executable, "-c", PROGRAM, str(server.address[1]), "100" if native.EXTENSION else "1"]
        loaded = set(subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout.split())
        replacements = set() if native.EXTENSION else {"crc32c"}
        self.assertEqual(loaded - sys.stdlib_module_names - replacements, {"nebula"})
        self.assertEqual(loaded & {"asyncio", "ssl", "subprocess", "gzip"}, set())
