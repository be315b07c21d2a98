"""The client, the CLI and the test broker in processes that imitate macOS and Windows."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import Broker, ExternalBroker
from nebula.testing.processes import free_base
from tests.support.tiers import in_tier

TIER = "quick"

HERE = Path(__file__).parent
SUITE = """
def test_publish(nebula):
    assert nebula.client().publish("orders", "k1", "value", partition=0)["offset"] == 0
"""


class ImitationTestCase(SynchronousTestCase):
    """Runs Python with the features of one system."""

    def setUp(self) -> None:
        self.directory = Path(self.enterContext(TemporaryDirectory()))
        shutil.copy(HERE / "imitation.py", self.directory / "sitecustomize.py")

    def python(self, system: str, *arguments: str, status: int = 0, **variables: str) -> str:
        path = os.pathsep.join([str(self.directory), str(HERE.parents[1])])
        environ = {**os.environ, "PYTHONPATH": path, "IMITATED_SYSTEM": system, **variables}
        result = subprocess.run(
            [sys.executable, *arguments], env=environ, cwd=self.directory, capture_output=True, text=True, timeout=300
        )
        self.assertEqual(result.returncode, status, result.stdout + result.stderr)
        return result.stdout + result.stderr


@in_tier("gate")
class OtherSystemsTests(ImitationTestCase):
    """The first steps of a user without Linux."""

    def test_imitation_avoids_reserved_ports(self) -> None:
        """If this fails, a cluster that imitates macOS takes the ports of another test that runs at the same time."""
        program = f"from nebula.platforms import reserve_port_number; print(reserve_port_number({free_base(1)}))"
        self.assertEqual(self.python("macos", "-c", program), "False\n")

    def test_fixture_on_windows(self) -> None:
        """If this fails, the pytest fixture fails without naming the alternative, or the alternative does not work."""
        (self.directory / "test_orders.py").write_text(SUITE)
        pytest = ["-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "nebula.testing.pytest_plugin"]
        output = self.python("windows", *pytest, status=1, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
        self.assertIn("The test broker is not available on Windows: run `nebula dev` in WSL 2", output)
        with Broker() as broker:
            self.python("windows", *pytest, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1", NEBULA_TEST_BROKERS=broker.bootstrap)


class ExternalBrokerTests(SynchronousTestCase):
    """A running broker in the place of the test broker."""

    @in_tier("gate")
    def test_clean_up(self) -> None:
        """If this fails, tests see each other's records, or a broker that holds somebody's data loses topics."""
        with Broker() as broker:
            owner = broker.client()
            with ExternalBroker(broker.bootstrap) as external:
                self.assertEqual(external.registry_url, broker.registry_url)
                client = external.client()
                client.publish("orders", "k1", "value")
                self.assertEqual(next(iter(client.consume("orders", group="billing", timeout=60))).key, b"k1")
            self.assertEqual((owner.topics(), owner.groups()), ([], []))
            owner.create_topic("precious", 1)
            with ExternalBroker(broker.bootstrap) as external:
                external.client().create_topic("orders", 1)
            self.assertEqual(sorted(owner.topics()), ["orders", "precious"])
