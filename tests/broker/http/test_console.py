"""The console's static files and their restrictions. `tests/broker/admin/pages` tests the pages in a browser."""

import re
from gzip import compress, decompress

from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from twisted.web.resource import Resource, getChildForRequest
from twisted.web.server import Site
from twisted.web.test.requesthelper import DummyRequest

from nebula.broker.http.console import FOLDER, KINDS, mount, names
from tests.support.tiers import in_tier

TIER = "quick"

OWN = [name for name in names() if not name.startswith("vendor/")]
MARKUP = re.compile(
    r"innerHTML|outerHTML|insertAdjacentHTML|document\.write\(|\beval\(|new "
    r"Function|https?://(?!www\.w3\.org|127\.0\.0\.1:)"
)
"""What would turn a text into markup or code, or ask another site."""


class FileTests(SynchronousTestCase):
    """The files as a browser gets them."""

    def fetch(self, path: str) -> DummyRequest:
        root = Resource()
        mount(root)
        request = DummyRequest(path.encode().split(b"/"))
        request.setETag = lambda tag: None
        request.write(getChildForRequest(root, request).render(request))
        return request

    def test_all_referenced_files_are_served(self) -> None:
        """If this failed, a page would stay empty because a file is missing,
        or a third-party script could run in it."""
        wanted = {"console/" + name for name in re.findall(r'"console/([^"]+)"', (FOLDER / "index.html").read_text())}
        for name in OWN:
            if name.endswith(".js"):
                wanted |= {
                    f"console/{match}" for match in re.findall(r'from "\./([^"]+)"', (FOLDER / name).read_text())
                }
        self.assertIn("console/vendor/preact.js", wanted)
        for path in ("", *sorted(wanted)):
            request = self.fetch(path)
            sent = dict(request.responseHeaders.getAllRawHeaders())
            self.assertIn(request.responseCode, (None, 200), path)
            self.assertIn(b"script-src 'self';", sent[b"Content-Security-Policy"][0], path)
            self.assertIn(b"frame-ancestors 'none'", sent[b"Content-Security-Policy"][0], path)
            kind = KINDS["." + (path or "index.html").rpartition(".")[2]]
            self.assertEqual(sent[b"Content-Type"], [kind.encode()], path)

    def test_a_second_visit(self) -> None:
        """If this fails, a response without a body has one. The browser takes it for the next answer,
        and the page stays empty."""
        root = Resource()
        mount(root)
        protocol, transport = Site(root).buildProtocol(None), StringTransport()
        protocol.makeConnection(transport)
        self.addCleanup(protocol.connectionLost, Failure(ConnectionDone()))

        def ask(headers: str, method: str = "GET") -> tuple[bytes, bytes]:
            transport.clear()
            protocol.dataReceived(f"{method} /console/ui.js HTTP/1.1\r\nHost: x\r\n{headers}\r\n".encode())
            head, _, body = transport.value().partition(b"\r\n\r\n")
            return head, body

        small = "Accept-Encoding: gzip, br\r\n"
        plain = ask("")[1]
        head, body = ask(small)
        self.assertEqual(decompress(body), plain)
        (tag,) = re.findall(rb'(?i)etag: ("\w+")', head)
        head, body = ask(f"{small}If-None-Match: {tag.decode()}\r\n")
        self.assertEqual((head[:13], body), (b"HTTP/1.1 304 ", b""))
        self.assertEqual(ask(small, "HEAD")[1], b"")

    def test_no_markup_from_texts(self) -> None:
        """If this failed, a record with markup could take over its viewer's browser,
        or a page would need the internet."""
        markup = {name: MARKUP.findall((FOLDER / name).read_text()) for name in OWN}
        self.assertEqual({name: matches for name, matches in markup.items() if matches}, {})

    @in_tier("gate")
    def test_small(self) -> None:
        """If this fails, the console takes seconds to open through a slow tunnel."""
        sizes = {name: len(compress(b"".join(self.fetch(f"console/{name}").written))) for name in OWN}
        imported = {name for module in OWN for name in re.findall(r'from "\./(.*)"', (FOLDER / module).read_text())}
        on_demand = {name for name in OWN if name.endswith(".js")} - imported - {"app.js"}
        self.assertLess(sum(sizes[name] for name in on_demand), 23_000)
        self.assertLess(sum(size for name, size in sizes.items() if name not in on_demand), 60_000)
