"""kafkajs, the most used client of Node.js, unmodified, against real nodes."""

import json
import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.node_packages import node_packages
from tests.support.shared_clusters import fresh, shared, stored
from tests.support.tools import run

TIER = "gate"
NEEDS = ("node",)

STORY = Path(__file__).parent / "node" / "story.js"


def packages() -> str:
    """A folder with what package.json names."""
    return str(node_packages(STORY.with_name("package.json")))


class KafkaJsTests(SynchronousTestCase):
    """One program, from creating a topic to resuming a group."""

    def test_publish_read_and_resume(self) -> None:
        """If this fails, Node.js programs cannot use Nebula, or a group of theirs reads records twice or not at all."""
        cluster = shared(__name__, settings={"GROUP_INITIAL_DELAY": "0"})
        topic = fresh("node")
        environ = ["env", f"NODE_PATH={packages()}", f"PATH={os.environ['PATH']}"]
        out, _stderr = run([*environ, "node", str(STORY), cluster.bootstrap, topic], seconds=120)
        report = json.loads(out)
        self.assertEqual(sorted(report["first"]), sorted(f"v{i}x" for i in range(100)))
        self.assertEqual(sorted(report["second"]), sorted(f"v{i}x" for i in range(100, 150)))
        self.assertEqual(report["committed"], 150)
        self.assertEqual({header.codec for i in range(3) for header in stored(cluster, topic, i)}, {1})
