"""The services of a node, and the dispatcher of their operations."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.lifecycle.features import FEATURES
from nebula.broker.node import NebulaNode
from nebula.broker.security.clients.audit import Audit
from nebula.errors import ClientError
from nebula.testing import Broker
from tests.support.tiers import in_tier

TIER = "quick"


class ServiceTests(SynchronousTestCase):
    @in_tier("gate")
    def test_a_node_runs_without_each_service(self):
        """If this failed, the core would depend on a feature, and neither could be read or changed alone."""
        dependents, names = {}, [create.__name__ for create in FEATURES]
        for name in names:
            self.patch(NebulaNode, "left_out", {name})
            with Broker(offsets_partitions=1) as broker:
                client, node = broker.client(), broker.cluster.node
                client.publish("t", "k", name)
                self.assertEqual([record.text() for record in client.consume("t", until_end=True)], [name])
                self.assertEqual(client.report("ready"), {"missing": []})
                self.assertTrue(broker._call(lambda node=node: [*node.health_checks.samples()]))
                dependents[name] = sorted(set(names) - node.namedServices.keys() - {name})
        self.assertEqual(
            {name: others for name, others in dependents.items() if others},
            {
                "mirrors": ["console"],
                "tiers": ["console"],
                "failures": ["console"],
                "schedules": ["console", "rest", "retries"],
                "relay": ["console", "rest"],
                "registry": ["console", "rest"],
            },
        )

    def test_an_order_is_audited_with_its_outcome(self):
        """If this failed, the audit log would lack a refused order, or show it as done."""
        lines = []
        self.patch(
            Audit, "changed", lambda _audit, _who, what, names, refused="": lines.append((what, [*names], refused))
        )
        client = self.enterContext(Broker(offsets_partitions=1)).client()
        client.order(1, "undrain", "n1")
        self.assertRaises(ClientError, client.order, 1, "recreate", "missing-0")
        self.assertRaises(ClientError, client.order, 1, "rotate/2", "a secret")
        self.assertIn("does not support", str(self.assertRaises(ClientError, client.order, 1, "unknown")))
        self.assertEqual(
            [line for line in lines if line[0] != "IncrementalAlterConfigs"],
            [
                ("Undrain node", ["n1"], ""),
                ("Recreate partition", ["missing-0"], "There is no partition missing-0."),
                ("Secret rotate", ["2"], "this cluster is not secured, and has no secret"),
            ],
        )

    def test_a_series_of_commits_is_audited_once(self):
        """If this failed, a reset would have no audit line, or each commit of a consumer without a
        group would have one."""
        lines = []
        self.patch(Audit, "changed", lambda _audit, _who, what, names, refused="": lines.append((what, [*names])))
        broker = self.enterContext(Broker(offsets_partitions=1))
        client = broker.client()
        client.create_topic("t", 1)
        client.publish_many("t", [("k", "v")] * 3)
        with client.consume("t", group="members") as records:
            next(records)
            records.commit()
        for other_client in (client, client, broker.client()):
            other_client.reset_group("g", "t", 1)
        self.assertEqual([names for api, names in lines if api == "OffsetCommit"], [["g:t:0"]] * 2)
