"""A Twisted that lacks a private name is noticed when the node starts."""

import inspect
import re
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.network import private_names, tls, transport
from nebula.broker.process import epoll
from nebula.broker.process.turns import TurnEndHooks
from nebula.model import StartRefused

TIER = "quick"


class PrivateNameTests(SynchronousTestCase):
    def test_the_lists_are_complete(self) -> None:
        """If this failed, the broker would use a private name of Twisted that the start does not check."""
        lists = private_names.FOR_SOCKETS, private_names.FOR_THE_REACTOR, private_names.FOR_TLS_ON_THE_FAST_PATH
        listed = {name for each in lists for names in each.values() for name in names}
        for module in (transport, tls, epoll):
            text = Path(module.__file__).read_text() + inspect.getsource(TurnEndHooks)
            own = re.findall(r"(?:def |self\.|^    )(_[a-zA-Z]\w*)(?:\(self|(?::[^=\n]+)? = |: )", text, re.M)
            self.assertEqual(set(re.findall(r"self\.(_[a-zA-Z]\w*)", text)) - set(own) - listed, set())
        self.assertEqual([private_names.describe_missing(each) for each in lists], [""] * 3)

    def test_a_name_for_sockets(self) -> None:
        """If this failed, a node would start and then fail on every connection."""
        self.patch(private_names, "FOR_SOCKETS", {"twisted.internet.tcp.Server": ("_aborting", "_renamed")})
        self.addCleanup(private_names.require_private_names.cache_clear)
        private_names.require_private_names.cache_clear()
        with self.assertRaisesRegex(StartRefused, r"lacks Server._renamed, which Nebula needs"):
            private_names.require_private_names()

    def test_a_name_for_tls(self) -> None:
        """If this failed, TLS connections would leave the fast path without a word, or with a traceback for each."""
        self.patch(tls, "FOR_TLS_ON_THE_FAST_PATH", {"twisted.protocols.tls.TLSMemoryBIOProtocol": ("_renamed",)})
        self.addCleanup(tls.why_not_on_fast_path.cache_clear)
        tls.why_not_on_fast_path.cache_clear()
        self.assertIn("lacks TLSMemoryBIOProtocol._renamed", tls.why_not_on_fast_path())
        self.assertIsNone(tls.TLSProtocol.endpoint(object()))
