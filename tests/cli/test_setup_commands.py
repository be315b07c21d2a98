"""The exit statuses of the commands that start or configure a node: `nebula dev`, `node`, `config` and `generate`."""

import sys
from importlib import import_module
from unittest import mock

import twisted.internet
from twisted.internet.defer import fail, succeed

from nebula.broker.process import signals
from nebula.model import StartRefused
from nebula.testing import embedded
from tests.cli.fake_cluster import ADDRESS, BASE_PORT, CommandCase

TIER = "quick"


class DevTests(CommandCase):
    def setUp(self):
        super().setUp()
        import_module("twisted.internet.reactor")  # with a reactor, the command installs no other
        self.reactor = self.enterContext(mock.patch.object(twisted.internet, "reactor"))
        self.new_cluster = self.enterContext(mock.patch.object(embedded, "EmbeddedCluster"))
        self.cluster = self.new_cluster.return_value = mock.Mock(directory=str(self.folder), nodes={})
        self.patch(signals, "stop_on_signals", lambda _reactor: None)

    def test_the_data_is_kept_only_in_a_named_directory(self):
        """If this failed, the data would be deleted on exit in spite of --data-dir, or the nodes never stopped."""
        self.cluster.start = lambda: succeed(None)
        self.expect(0, "dev --any-port", "ready after", "deleted on exit")
        self.expect(0, f"dev --nodes 3 --port {BASE_PORT} --data-dir kept", without=["deleted"])
        given = [call.args[1:] for call in self.new_cluster.call_args_list]
        self.assertEqual(given, [(1, None, None), (3, BASE_PORT, "kept")])
        self.reactor.addSystemEventTrigger.assert_any_call("before", "shutdown", self.cluster.stop)

    def test_a_failed_start(self):
        """If this failed, a broker that has not started would be called ready, hang, or exit with 0."""
        for error in (StartRefused("the port is taken"), ValueError("the port is taken")):
            self.cluster.start.return_value = fail(error)
            self.expect(1, "dev --any-port", "the port is taken", without=["ready after"])
        self.assertEqual(self.reactor.stop.call_count, 2)


class ConfigurationTests(CommandCase):
    def test_node_runs_twistd_in_the_foreground(self):
        """If this failed, a node would lose its flags, or become a daemon."""
        seen = []
        self.patch(sys, "argv", [])
        with mock.patch("twisted.scripts.twistd.run", lambda: seen.append(" ".join(sys.argv))):
            self.expect(0, "node --id n1")
            self.expect(0, "node -h")
        self.assertEqual(seen, ["twistd -n nebula --id n1", "twistd -n nebula --help"])

    def test_check_includes_the_last_worker_node(self):
        """If this failed, a file would pass with which a worker node cannot start."""
        for key in ("workers", "worker"):
            path = self.file("node.toml", f'id = "n1"\nport = 62535\n{key} = 2')
            self.expect(1, f"config check {path}", "worker 2 would have port")

    def test_a_scrape_configuration_is_complete(self):
        """If this failed, Prometheus would scrape nothing, or without its credentials."""
        for arguments in ("", f"{ADDRESS} --user alice", f"{ADDRESS} --password-file /password"):
            self.expect(2, f"generate prometheus {arguments}")
        options = "--user alice --password-file /password --ca /ca.pem --cluster prod"
        self.expect(0, f"generate prometheus {ADDRESS} {options}", "alice", "/password", "/ca.pem", "https", "prod")

    def test_a_name_cannot_change_the_lines_of_a_unit(self):
        """If this failed, a unit would lose or gain a directive."""
        for options in ("--id 'n1\n' --user nebula", "--id n1 --user 'nebula\\'"):
            self.assertEqual(self.expect(2, f"generate systemd {options}").out, "")

    def test_a_unit_confines_the_node_and_quotes_its_arguments(self):
        """If this failed, systemd would expand an argument, expose the data, or report readiness too early."""
        lines = "Type=notify", "UMask=0077", "StateDirectoryMode=0700", "ReadWritePaths=/var/lib/nebula/n1\n"
        self.expect(0, """generate systemd --id n1 --user nebula --rack '$a %b"'""", r'"$$a %%b\""', *lines)
        self.expect(0, "generate systemd --id n1 --user nebula --data-dir /srv/var/lib/a", without=["StateDirectory"])
        self.expect(2, "generate systemd --id n1 --user nebula --rack 'a\nb'")
