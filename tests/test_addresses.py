"""Parsing and formatting addresses, with IPv6 in brackets, in all places that use them."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.addresses import address_hint, bare_host, is_loopback, plain_if_address, text_of
from nebula.broker.settings import load_settings, parse_peers
from nebula.client.core.connections.network import Address, addresses_of
from nebula.errors.client import InvalidArgument, InvalidRequest
from nebula.model import StartRefused
from tests.cli.running import nebula

TIER = "quick"


class AddressTests(SynchronousTestCase):
    """`nebula.addresses` and its callers."""

    def test_both_ways(self) -> None:
        """If this failed, an address that Nebula prints could not be typed."""
        for host in ("10.0.0.1", "n1.example", "::1", "2001:db8::7", "fe80::1%eth0"):
            text = text_of((host, 7001))
            self.assertEqual(addresses_of(text), [Address(host, 7001)])
            self.assertEqual(str(Address(host, 7001)), text)
            self.assertEqual(parse_peers(f"n2:{text}"), {"n2": (host, 7001)})
        self.assertEqual([bare_host(text) for text in ("::1", "[::1", "a b", "a/b", "", "[]", "a,b")], [""] * 7)

    def test_other_forms(self) -> None:
        """If this failed, one address in two spellings would be two nodes."""
        self.assertEqual(
            parse_peers("n2:[2001:DB8:0::1]:5002,n3:b:5003"), {"n2": ("2001:db8::1", 5002), "n3": ("b", 5003)}
        )
        for host, plain in (("[::1]", "::1"), ("0:0:0:0:0:0:0:1", "::1"), ("::", "::"), ("10.0.0.1", "10.0.0.1")):
            self.assertEqual(load_settings({"node": "n1", "host": host}, {}).host, plain)
        self.assertEqual(addresses_of("[::1]", 7002), [Address("::1", 7002)])

    def test_without_brackets(self) -> None:
        """If this failed, an IPv6 address without brackets would reach another port,
        or its error would not name the brackets."""
        self.assertEqual(address_hint("a:1"), "")
        self.assertRaises(StartRefused, parse_peers, "n2:::1:5002")
        for text in ("::1", "::1:7001", "2001:db8::1:7001"):
            error = self.assertRaises(InvalidRequest, addresses_of, text)
            self.assertIn("needs brackets, as in [::1]:7001", str(error))
            self.assertIn("needs brackets, as in [::1]:7001", nebula("members", "-b", text).err)

    def test_other_mistakes(self) -> None:
        """If this failed, the error for a URL, or for a list with separators other than commas,
        would not explain the mistake."""
        for text, message in (
            ("http://a:7001", "omit http://."),
            ("kafka://a", "omit kafka://."),
            ("a:7001;b:7001", "separate several addresses with commas"),
            ("a:7001 b:7001", "separate several addresses with commas"),
        ):
            self.assertIn(message, str(self.assertRaises(InvalidArgument, addresses_of, text)))

    def test_loopback(self) -> None:
        """If this failed, a node could be open to others and not know it."""
        for host in ("127.0.0.1", "127.9.9.9", "::1", "::ffff:127.0.0.1", "localhost"):
            self.assertTrue(is_loopback(host), host)
        for host in ("10.0.0.1", "::", "0.0.0.0", "127.0.0.1.example.org", ""):
            self.assertFalse(is_loopback(host), host)

    def test_names_that_resemble_loopback(self) -> None:
        """If this failed, a remote host would be trusted like this machine."""
        hosts = "localhost.example", "notlocalhost", "local", "::ffff:192.0.2.1", "fe80::1", "::10"
        self.assertEqual(list(filter(is_loopback, hosts)), [])

    def test_an_address_has_one_spelling(self) -> None:
        """If this failed, a deny ACL for an address would not match its other spellings."""
        texts = "::ffff:192.0.2.1", "2001:DB8:0::1", "*"
        self.assertEqual(list(map(plain_if_address, texts)), ["192.0.2.1", "2001:db8::1", "*"])
