"""A Sphinx extension: "durability rule 3" becomes a link, wherever a page says so.

Rules are headings of `rules.md`. Each gets its short name as an anchor, as in `rules.html#durability-rule-3`.
"""

import re
from itertools import groupby
from pathlib import Path

from docutils import nodes
from sphinx.application import Sphinx

KINDS = re.findall(r"^### (.+) rule 1:", (Path(__file__).parent / "rules.md").read_text().lower(), re.M)
CITED = re.compile(rf"\b({'|'.join(KINDS)}) rules? \d+(?:(?:, | and | to )\d+)*".replace(" ", r"\s"), re.I)
UNTOUCHED = (nodes.reference, nodes.literal, nodes.literal_block, nodes.title)


def anchor(kind: str, number: str) -> str:
    return f"{kind.replace(' ', '-')}-rule-{number}"


def add_anchors(_app: Sphinx, page: nodes.document) -> None:
    """Name the headings of a page that was just read."""
    for section in page.findall(nodes.section):
        heading = re.match(r"(.+) rule (\d+):", section[0].astext().lower())
        if heading:
            section["ids"].append(anchor(*heading.groups()))


def add_links(app: Sphinx, page: nodes.document, name: str) -> None:
    """Link what a page cites. Of several numbers each is a link."""
    for element in list(page.findall(nodes.TextElement)):
        if not isinstance(element, UNTOUCHED):
            children, element.children = element.children, []
            for is_text, group in groupby(children, lambda child: isinstance(child, nodes.Text)):
                together = list(group)  # each line is a text of its own, and a citation may go over two
                element.extend(linked(app, "".join(map(str, together)), name) if is_text else together)


def linked(app: Sphinx, text: str, name: str) -> list[nodes.Node]:
    parts: list[nodes.Node] = []
    done = 0
    rules = app.builder.get_relative_uri(name, "rules")
    for found in CITED.finditer(text):
        kind = " ".join(found[1].lower().split())
        at = found.start()
        for number in re.finditer(r"\d+", found[0]):
            end = found.start() + number.end()
            begin = at if at == found.start() else found.start() + number.start()
            parts.append(nodes.Text(text[done:begin]))
            parts.append(
                nodes.reference("", text[begin:end], refuri=f"{rules}#{anchor(kind, number[0])}", internal=True)
            )
            at = done = end
    return [*parts, nodes.Text(text[done:])]


def setup(app: Sphinx) -> dict[str, bool]:
    app.connect("doctree-read", add_anchors)
    app.connect("doctree-resolved", add_links)
    return {"parallel_read_safe": True, "parallel_write_safe": True}
