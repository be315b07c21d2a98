"""The example service: its own tests pass, and under uvicorn it stops cleanly on SIGTERM."""

import os
import signal
import socket
import subprocess
import sys
from urllib.request import Request, urlopen

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.support import ROOT

TIER = "full"

SERVICE = ROOT / "examples" / "service"


class ServiceTests(SynchronousTestCase):
    """`examples/service`."""

    def test_its_tests(self) -> None:
        """If this failed, the example that users copy would lose orders,
        or its tests would not run as the manual says."""
        command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", str(SERVICE)]
        result = subprocess.run(command, capture_output=True, text=True, timeout=600)
        self.assertEqual(result.returncode, 0, result.stdout[-5000:] + result.stderr[-2000:])
        self.assertIn("6 passed", result.stdout)

    def test_sigterm(self) -> None:
        """If this failed, a deployment would leave members in their groups, or records uncommitted."""
        broker = self.enterContext(Broker())
        listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        environ = {**os.environ, "NEBULA_BROKERS": broker.bootstrap, "NEBULA_REGISTRY": broker.registry_url}
        environ["SHOP_DATABASE"] = self.mktemp()
        command = [sys.executable, "-m", "uvicorn", "--app-dir", str(SERVICE), "--factory", "shop:create_app"]
        server = subprocess.Popen(
            [*command, "--fd", str(listener.fileno())],
            env=environ,
            pass_fds=[listener.fileno()],
            stderr=subprocess.PIPE,
            text=True,
        )
        self.addCleanup(server.wait)
        self.addCleanup(server.kill)
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/orders"
        request = Request(url, b'{"email": "ada@example.com", "total": "5"}', {"content-type": "application/json"})
        with urlopen(request, timeout=120) as response:
            self.assertEqual(response.status, 202)
        client = broker.client()
        eventually("the mail is sent", lambda: sum(client.group_offsets("mailers").values()) == 1)
        server.send_signal(signal.SIGTERM)
        _out, log = server.communicate(timeout=120)
        self.assertIn("Application shutdown complete", log)
        self.assertNotIn("Traceback", log)
        self.assertEqual([client.describe_group(group).members for group in ("billing", "mailers")], [[], []])
        self.assertEqual(sum(client.group_offsets("billing").values()), 1)
