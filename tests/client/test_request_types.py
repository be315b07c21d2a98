"""The client's requests and responses have the generated types of their APIs."""

import subprocess
import sys
from annotationlib import Format, get_annotations
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.client.core.connections import apis
from tests.support import ROOT
from tests.support.tiers import in_tier

TIER = "quick"

PROGRAM = """
from nebula.client.core.connections import apis
from nebula.client.core.connections.cluster import Cluster
from nebula.wire import bodies

async def ask(cluster: Cluster) -> None:
    body: bodies.MetadataRequest = {"topics": [{"name": "t"}]}
    response = (await cluster.any_node(apis.METADATA, body, 1)).body
    response["brokers"][0]["host"].upper()
    response["brokers"][0]["hots"]  # wrong
    await cluster.any_node(apis.FETCH, body, 1)  # wrong
    await cluster.node(1).call(apis.METADATA, {"topic": None}, 1)  # wrong
    body = {"topics": [{"nmae": "t"}]}  # wrong
"""


class RequestTypeTests(SynchronousTestCase):
    def test_each_key_has_the_types_of_its_api(self):
        """If this failed, mypy would check a request against the fields of another API."""
        names = {key: name for name, key in wire.NUMBERS.items()}
        keys = {constant: key for constant, key in vars(apis).items() if type(key) is int}
        self.assertLessEqual(set(apis.HIGHEST), set(keys.values()))
        annotations = get_annotations(apis, format=Format.STRING)
        for constant, key in keys.items():
            expected = f"ApiKey[bodies.{names[key]}Request, bodies.{names[key]}Response]"
            self.assertEqual(annotations[constant], expected)

    @in_tier("gate")
    def test_types_are_not_imported(self):
        """If this failed, each program would start later for the sake of mypy."""
        program = "import sys, nebula.client.blocking; print([name for name in sys.modules if 'wire.bodies' in name])"
        self.assertEqual(subprocess.check_output([sys.executable, "-c", program], text=True), "[]\n")

    @in_tier("full")
    def test_mypy_rejects_wrong_fields(self):
        """If this failed, a misspelled field would be left out of its request without an error."""
        path = Path(self.mktemp() + ".py").absolute()
        path.write_text(PROGRAM)
        output = subprocess.run([sys.executable, "-m", "mypy", path], cwd=ROOT, capture_output=True, text=True).stdout
        observed = {int(line.split(":")[1]) for line in output.splitlines() if ": error:" in line}
        wrong = {number for number, line in enumerate(PROGRAM.split("\n"), 1) if line.endswith("# wrong")}
        self.assertEqual(observed, wrong, output)
