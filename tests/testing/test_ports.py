"""The ports that test clusters get."""

import socket

from twisted.trial.unittest import SynchronousTestCase

from nebula.platforms import _reserved_names
from nebula.ports import Ports
from nebula.testing.processes import BASES, RECENT_CLAIMS, free_base

TIER = "quick"


class BaseTests(SynchronousTestCase):
    def test_no_two_bases_share_a_port(self):
        """If this failed, a cluster of another test could take a port of a node that is being restarted."""
        ports = [port for base in BASES for node in range(10) for port in Ports.of(base + node)]
        self.assertEqual(len(set(ports)), len(ports))
        self.assertLess(max(ports), 32768)

    def test_a_long_suite_leaves_bases_for_other_processes(self):
        """If this failed, another process would find no free ports after this one has started 500 brokers."""
        in_use = free_base(1)
        self.enterContext(socket.create_server(("127.0.0.1", Ports.of(in_use).clients)))
        ended = [free_base(1) for _ in range(2 * RECENT_CLAIMS)]
        self.assertEqual(len(set(ended)), len(ended))
        self.assertLessEqual({in_use, *ended[-5:]}, set(_reserved_names))
        self.assertFalse(set(ended[:RECENT_CLAIMS]) <= set(_reserved_names))
