"""The options of `twistd nebula`, the services that they attach to a node, and its exit status."""

import os
from contextlib import redirect_stderr
from importlib import import_module
from io import StringIO
from unittest import mock

import twisted.internet
from twisted.internet.defer import succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula import tap
from nebula.broker import node
from nebula.broker.http import server
from nebula.broker.network import listeners
from nebula.broker.process import blocked_loop, garbage, signals, tuning
from nebula.broker.process.supervisor import Supervisor
from nebula.cli.first_start import FirstStart
from nebula.model import AddressUnavailable, StartRefused
from nebula.supervisor import entry, notices
from nebula.supervisor.machine import Machine

TIER = "quick"


class TapCase(SynchronousTestCase):
    def setUp(self):
        import_module("twisted.internet.reactor")  # with a reactor, the options install no other
        self.enterContext(mock.patch.dict(os.environ, clear=True))
        self.stderr = self.enterContext(redirect_stderr(StringIO()))

    def options(self, text="", parent=None):
        options = tap.Options()
        options.parent = parent
        options.parseOptions(["--id", "n1", "--port", "11550", "--data-dir", self.mktemp(), *text.split()])
        return options


class OptionTests(TapCase):
    def test_flags_are_off_unless_given(self):
        """If this failed, a node would be open to the network without --insecure."""
        self.assertEqual([self.options(text).settings.insecure for text in ("", "--insecure")], [False, True])

    def test_repeated_flags_keep_their_order(self):
        """If this failed, a listener would be missing, or be advertised under the address of another."""
        flags = "--listen-clients tcp:{0}:interface=127.0.0.1 --advertise localhost:{0} "
        settings = self.options(flags.format(11551) + flags.format(11552)).settings
        self.assertEqual(
            (len(settings.listen_clients), settings.advertise), (2, ("localhost:11551", "localhost:11552"))
        )

    def test_invalid_arguments_exit_with_1(self):
        """If this failed, a node would start although a part of its command line was not understood."""
        for text, phrase in (("stray", "'stray'"), ("--peerz a", "--peers?"), ("--port 62535 --workers 2", "worker 2")):
            self.assertEqual(self.assertRaises(SystemExit, self.options, text).code, 1)
            self.assertIn(phrase, self.stderr.getvalue())
        self.assertTrue(self.options("--port 62534 --workers 2").supervises)

    def test_supervisor_or_worker_node(self):
        """If this failed, a worker node would start more of them, or use the data of another."""
        for text, supervises, name in (
            ("", False, "n1"),
            ("--workers 2", True, "n1"),
            ("--workers 3 --worker 2", False, "n1.w2"),
            ("--worker 2", False, "n1.w2"),
        ):
            options = self.options(text)
            self.assertEqual((options.supervises, options.settings.node), (supervises, name))

    def test_the_flags_of_twistd_are_kept(self):
        """If this failed, two nodes would share a PID file, or a named one or a log would be ignored."""
        for log in ({"logger": "own"}, {"syslog": True}, {"logfile": "-"}):
            for pidfile, used in (("twistd.pid", ""), ("own.pid", "own.pid")):
                self.assertEqual(self.options(parent=log | {"pidfile": pidfile}).parent, log | {"pidfile": used})

    def test_the_cloud_role_needs_its_flag(self):
        """If this failed, a node would use its machine's role unasked, or ignore the flag."""
        flags = "--tier-keys-file keys", "--tier-role"
        self.assertEqual(
            [self.options(f"--tier s3://events/a {flag}").settings.tier_role for flag in flags], [False, True]
        )


class ServiceTests(TapCase):
    """`makeService` with a fake node, and without its changes to the process."""

    def setUp(self):
        super().setUp()
        self.node, self.process = mock.Mock(trust=None), mock.Mock(environ=os.environ)
        self.enterContext(mock.patch.multiple(tap, gc=self.process, os=self.process, time=self.process))
        self.patch(twisted.internet, "reactor", self.process)
        self.patch(tuning, "tune_process", self.process.tune)
        self.patch(signals, "stop_on_signals", self.process.stop_on_signals)
        self.patch(blocked_loop, "BlockedLoopWatch", self.process.watch)
        self.patch(garbage, "GarbageCollection", self.process.garbage_collection)
        self.patch(node, "NebulaNode", lambda _settings, _reactor: self.node)

    def start(self, text=""):
        options = self.options(f"--listen-http off {text}")
        self.process.reset_mock()
        self.node.settings = options.settings
        self.node.addService.reset_mock()
        return tap.makeService(options)

    def children(self):
        return [call.args[0] for call in self.node.addService.call_args_list]

    def attached(self, text=""):
        self.start(text)
        return [type(child) for child in self.children()]

    def test_the_exit_status_is_that_of_the_service(self):
        """If this failed, a node whose disk has failed would look like one that was stopped."""
        for text in ("", "--workers 2"):
            service = self.start(text)
            self.assertEqual(isinstance(service, Machine), bool(text))
            self.process.stop_on_signals.assert_called_once()
            phase, event, function, *arguments = self.process.addSystemEventTrigger.call_args.args
            for status in (0, 3):
                service.exit_code = status
                function(*arguments)
            self.process._exit.assert_called_once_with(3)
            self.assertEqual((phase, event, self.process._exitSignal), ("after", "shutdown", None))

    def test_a_refused_start(self):
        """If this failed, systemd would retry an invalid setting, or give up on an address that comes late."""
        for error, socket, status, pauses in (
            (StartRefused("why"), "/unused", 1, False),
            (AddressUnavailable("why"), "/unused", 75, True),
            (AddressUnavailable("why"), "", 75, False),
        ):
            self.node.begin.side_effect, os.environ["NOTIFY_SOCKET"] = error, socket
            self.assertEqual(
                (self.assertRaises(SystemExit, self.start).code, self.process.sleep.called), (status, pauses)
            )
        self.assertEqual(self.stderr.getvalue(), "nebula: why\n" * 3)

    def test_optional_services(self):
        """If this failed, a node would accept injected faults, replace a saved context, or not notify systemd."""
        self.assertEqual(self.attached(), [])
        self.node.trust = object()
        self.assertEqual(self.attached(), [FirstStart])
        self.assertEqual(self.attached("--join token --peers n2:127.0.0.1:11551"), [])
        os.environ["NOTIFY_SOCKET"] = "/unused"
        self.assertEqual(self.attached("--secret-file secret"), [Supervisor])

    def test_a_blocked_node_disconnects_clients_only_if_it_has_peers(self):
        """If this failed, clients would wait for a blocked node, or lose their only one."""
        self.start()
        _call_from_thread, disconnect = self.process.watch.call_args.args
        self.node.server.shut_down_sockets.return_value = 5
        for nodes, count in ((["n1"], 0), (["n1", "n2"], 5)):
            self.node.view.state.nodes = nodes
            self.assertEqual(disconnect(), count)

    def test_a_worker_node_notifies_its_supervisor_instead_of_systemd(self):
        """If this failed, one worker node would make the machine ready, or catch up without asking its replicas."""
        os.environ["NOTIFY_SOCKET"] = "/unused"
        self.patch(entry, "is_supervised", lambda: True)
        self.patch(notices, "os", self.process)
        self.assertEqual(self.attached(), [notices.WorkerNotices, notices.CaughtUpNotice])
        for missing in (["it lags"], []):
            self.node.health.ready.return_value = succeed(missing)
            self.children()[-1].ready()
            self.assertEqual(self.process.write.called, not missing)

    def test_a_scrape_waits_for_the_lag_of_its_node(self):
        """If this failed, a scrape would report the lag of the previous one."""
        http = self.enterContext(mock.patch.object(server, "HttpServer"))
        self.patch(listeners, "http_listener", lambda _settings, _reactor: mock.Mock())
        self.start()
        self.assertIs(http.call_args.kwargs["before_scrape"](), self.node.lag.settled.return_value)

    def test_the_http_server_gets_the_security_of_its_node(self):
        """If this failed, a secured node would serve HTTP without TLS or authentication, or a disabled console."""
        listener, http = mock.Mock(), self.enterContext(mock.patch.object(server, "HttpServer"))
        self.patch(listeners, "http_listener", lambda _settings, _reactor: listener)
        for console, trust in (("off", None), ("read", "a CA")):
            self.node.listeners.trust = listener.tls = trust
            self.start(f"--console {console}")
            http.return_value.setServiceParent.assert_called_with(self.node)
            (_observer, listen, *_rest), kwargs = http.call_args
            listen("factory")
            self.assertEqual((kwargs["has_tls"](), kwargs["console"] is None), (bool(trust), console == "off"))
        listener.secure.assert_called_once_with("a CA", plain_too=True)
        for name, method, arguments in (("check", "admit", "abc"), ("prove", "prove", "ab")):
            guard = getattr(self.node.console, method)
            self.assertIs(kwargs[name](*arguments), guard.return_value)
            guard.assert_called_once_with(*arguments)
