"""The console: pages for people's browsers, which ask the API that `nebula.broker.admin.responses` describes.
There is no build step.

- `index.html`, `style.css`: the frame and all looks.
- `app.js`: navigation, search, keyboard (`keys.js`). `route.js`: the address is the state.
  `store.js`: what the node tells.
- `ui.js`: parts that all pages share. `format.js`: numbers and times as people read them. `exact_json.js`: JSON whose
  numbers keep their digits.
- Each page has a module of its own, as `overview.js`, and its first line says what it is for. So have the parts that
  are large: the map and its past, a search through records, a value that opens, the form that publishes,
  configs, queues, a plot.
- `vendor`: Preact with htm, and uPlot, with their licences.

Rule: a text from outside (a record, a name) reaches the page only as text.
No module sets HTML, and the policy in `HEADERS` allows no script but these files.
"""

import re
from functools import cache
from gzip import compress
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from twisted.web.resource import Resource
from twisted.web.server import Request

FOLDER = Path(__file__).parent
KINDS = {
    ".css": "text/css; charset=utf-8",
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
    ".txt": "text/plain; charset=utf-8",
}
POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; "
    "form-action 'none'; "
    "frame-ancestors 'none'"
)
HEADERS = {
    "cache-control": "no-cache",
    "content-security-policy": POLICY,
    "referrer-policy": "no-referrer",
    "vary": "accept-encoding",
    "x-content-type-options": "nosniff",
}
"""Sent with every file."""
FOR_READERS = re.compile(rb"^ */\*.*?\*/|/\*\* @type .*?\*/ |(?:^ *|(?<=;) )// [^\n]*|^ +", re.MULTILINE | re.DOTALL)
"""The comments and the indentation of scripts and styles, which browsers do not get.
Line breaks in scripts stay, so that errors name the right lines."""
STYLE_PADDING = re.compile(rb"(?<=[;:{},])\s+|;?\s+(?=[{}])")
"""The white space around a style sheet's punctuation, and its optional semicolons, which browsers do not get either."""


def names() -> list[str]:
    """The files that browsers may have, by their paths below this folder."""
    return sorted(str(path.relative_to(FOLDER)) for path in FOLDER.rglob("*") if path.suffix in KINDS)


class EncodedFile(NamedTuple):
    """A static file as it is served to browsers."""

    tag: bytes
    """The ETag, which changes with the content."""
    plain: bytes
    small: bytes


@cache
def _sent(path: Path, _changed_ns: int) -> EncodedFile:
    body = path.read_bytes()
    if path.parent == FOLDER and path.suffix in (".js", ".css"):
        body = FOR_READERS.sub(lambda found: b"\n" * found[0].count(b"\n"), body)
        body = STYLE_PADDING.sub(b"", body) if path.suffix == ".css" else body
    return EncodedFile(f'"{sha256(body).hexdigest()[:16]}"'.encode(), body, compress(body))


class StaticFile(Resource):
    """One static file, compressed for clients that accept that. A browser that has it cached gets status 304.

    Twisted's compressing wrapper is unusable here, because it appends bytes even to responses without a body.
    The browser takes them for the start of the next response, and the page stays empty.
    """

    isLeaf = True

    def __init__(self, name: str) -> None:
        super().__init__()
        self._path = FOLDER / name

    def render_GET(self, request: Request) -> bytes:
        """The file as it is now, so that a reload shows a change."""
        sent = _sent(self._path, self._path.stat().st_mtime_ns)
        for name, value in HEADERS.items():
            request.setHeader(name, value)
        request.setHeader("content-type", KINDS[self._path.suffix])
        if request.setETag(sent.tag):
            return b""
        if "gzip" not in [each.strip() for each in (request.getHeader("accept-encoding") or "").split(",")]:
            return sent.plain
        request.setHeader("content-encoding", "gzip")
        return sent.small


def mount(root: Resource) -> None:
    """Put the pages into a site: the first one at `/`, and what it needs below `/console`."""
    root.putChild(b"", StaticFile("index.html"))
    folders = {"": Resource()}
    root.putChild(b"console", folders[""])
    for name in names():
        folder, _, file = name.rpartition("/")
        if folder not in folders:
            folders[folder] = Resource()
            folders[""].putChild(folder.encode(), folders[folder])
        folders[folder].putChild(file.encode(), StaticFile(name))
