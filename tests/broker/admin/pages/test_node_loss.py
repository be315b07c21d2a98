"""An action in a browser, while a real node fails."""

import signal

from nebula.ports import Ports
from nebula.testing.processes import ProcessCluster, eventually
from tests.broker.admin.pages.browser import BrowserTestCase

TIER = "full"
NEEDS = ("chromium", "node")


class NodeLossTests(BrowserTestCase):
    def setUp(self):
        self.cluster = ProcessCluster(3, settings={"CONSOLE": "write", "OFFSETS_PARTITIONS": "3"})
        self.addCleanup(self.cluster.close)
        self.client = self.cluster.start().client()
        self.client.create_topic("orders", 1)
        self.client.create_topic("orders-dead", 1)
        self.client.publish_many("orders-dead", [(None, str(each), [("dead.topic", "orders")]) for each in range(50)])

    def preview(self, node):
        tab = self.open_console(f"http://127.0.0.1:{Ports.of(self.cluster.port(node)).http}/#/topics/orders-dead")
        tab.press("Send back…")
        tab.wait_for("50 records would be sent back to orders")
        return tab

    def confirm_and_kill(self, tab, node):
        """The node is frozen first, so that the action is certain to be in progress."""
        self.cluster.processes[node].send_signal(signal.SIGSTOP)
        tab.press("Send back")
        tab.wait_for("Working…")
        self.cluster.kill(node)

    def assert_resent_once(self):
        values = [int(record.value) for record in self.client.consume("orders", until_end=True)]
        self.assertEqual(values, list(range(50)))

    def other_than(self, node):
        return next(name for name in self.cluster.names if name != node)

    def test_the_loss_of_the_leader(self):
        """If this failed, a failover during an action would end in an internal error, or lose or repeat records."""
        leader = self.cluster.leader_of("orders", 0)
        tab = self.preview(self.other_than(leader))
        self.confirm_and_kill(tab, leader)
        tab.wait_for("50 records went back to orders")
        self.assert_resent_once()

    def test_the_loss_of_the_node_that_serves_the_console(self):
        """If this failed, a dialog would wait indefinitely, or claim to know the outcome."""
        tab = self.preview("n1")
        self.confirm_and_kill(tab, "n1")
        tab.wait_for("The change may have been made")
        tab.check_view("action-lost")
        tab = self.preview("n2")
        tab.press("Send back")
        tab.wait_for("50 records went back to orders")
        self.assert_resent_once()

    def test_the_loss_of_the_quorum(self):
        """If this failed, a publish without a quorum would be an internal error."""
        tab = self.open_console(f"http://127.0.0.1:{Ports.of(self.cluster.port('n1')).http}/#/topics/orders")
        tab.press("Publish")
        for node in "n2", "n3":
            self.cluster.kill(node)
        tab.press("Publish")
        alert = tab.page.locator("dialog [role=alert]")
        eventually("the refusal", alert.count, 90)
        was_sent = "requesting a producer id" not in alert.inner_text()
        advice = "Check whether the record is in the topic" if was_sent else "then publish the record again"
        self.assertRegex(alert.inner_text(), f"waited 30 s; last error: .* {advice}")
        tab.check_view("no-quorum")
