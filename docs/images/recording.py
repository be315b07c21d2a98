"""A recording of `nebula demo` as an animated picture: `python docs/images/recording.py` runs it and writes `demo.svg`.

The picture plays in real time and begins again after a pause.
Whoever prefers pages without motion sees the last moment.
"""

import os
import pty
import sys
import time
from html import escape
from pathlib import Path
from typing import NamedTuple

import pyte

HERE = Path(__file__).resolve().parent
COLUMNS, ROWS = 112, 16
WIDTH, HEIGHT, LEFT, TOP = 8.4, 20, 18, 52
"""The width of a character, the height of a line and the window's edge, in pixels."""
REST_S = 8.0
"""Seconds that the last moment stays."""
COMMAND = "nebula demo"
COLOURS = {
    "default": "#d7dce2",
    "green": "#7fd197",
    "magenta": "#f08bb4",
    "red": "#ff8f8f",
    "brightblack": "#5b6675",
    "cyan": "#84c7e8",
}
STYLE = """text{font:14px ui-monospace,SFMono-Regular,Menlo,"DejaVu Sans Mono",monospace;white-space:pre;fill:#d7dce2}
.line{opacity:0}@media (prefers-reduced-motion:reduce){.line{animation:none!important}.last{opacity:1}}"""


class Line(NamedTuple):
    """What stood in one row of the terminal for a time."""

    row: int
    spans: tuple[tuple[int, str, str], ...]
    """Column, text, colour."""
    begins: float
    ends: float


def record(argv: list[str]) -> tuple[list[Line], float]:
    """Run a command in a terminal. Returned are its lines, and the seconds that it took."""
    pid, terminal = pty.fork()
    if pid == 0:
        os.execvpe(argv[0], argv, {**os.environ, "COLUMNS": str(COLUMNS), "LINES": str(ROWS), "TERM": "xterm"})
    screen = pyte.Screen(COLUMNS, ROWS)
    stream, begun = pyte.ByteStream(screen), time.monotonic()
    shown: dict[int, tuple[tuple[tuple[int, str, str], ...], float]] = {}
    lines: list[Line] = []
    while True:
        try:
            stream.feed(os.read(terminal, 65536))
        except OSError:  # the command has ended
            break
        now = time.monotonic() - begun
        for row in range(ROWS):
            spans, (before, since) = _spans(screen, row), shown.get(row, ((), 0.0))
            if spans != before:
                lines += [Line(row, before, since, now)] if before else []
                shown[row] = spans, now
    os.waitpid(pid, 0)
    took = time.monotonic() - begun
    return lines + [Line(row, spans, since, took + REST_S) for row, (spans, since) in shown.items() if spans], took


def _spans(screen: pyte.Screen, row: int) -> tuple[tuple[int, str, str], ...]:
    """A row's text, cut where its colour changes."""
    spans: list[tuple[int, str, str]] = []
    for column in range(COLUMNS):
        cell = screen.buffer[row][column]
        if spans and spans[-1][2] == cell.fg:
            spans[-1] = (spans[-1][0], spans[-1][1] + cell.data, cell.fg)
        else:
            spans.append((column, cell.data, cell.fg))
    return tuple((column, text.rstrip(), colour) for column, text, colour in spans if text.strip())


def drawn(lines: list[Line], took: float) -> str:
    """The recording as SVG."""
    whole = took + REST_S
    width, height = int(COLUMNS * WIDTH + 2 * LEFT), TOP + HEIGHT * (max(line.row for line in lines) + 2)
    rules, texts = [STYLE], []
    for number, line in enumerate(lines):
        begins, ends = 100 * line.begins / whole, 100 * line.ends / whole
        last = line.ends >= whole
        after = "" if last else f"{ends:.2f}%,100%{{opacity:0}}"
        rules.append(f"@keyframes k{number}{{0%{{opacity:0}}{begins:.2f}%{{opacity:1}}{after}}}")
        rules.append(f".l{number}{{animation:k{number} {whole:.1f}s step-end infinite}}")
        y = TOP + HEIGHT * (line.row + 1)
        spans = "".join(
            f'<tspan x="{LEFT + WIDTH * column:.1f}" '
            f'fill="{COLOURS.get(colour, COLOURS["default"])}">{escape(text)}</tspan>'
            for column, text, colour in line.spans
        )
        texts.append(f'<text class="line l{number}{" last" if last else ""}" y="{y}">{spans}</text>')
    dots = "".join(
        f'<circle cx="{20 + 18 * i}" cy="18" r="5.5" fill="{c}"/>'
        for i, c in enumerate(("#ef6b5f", "#f4be4f", "#62c554"))
    )
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" role="img" aria-label="{COMMAND}, '
        'as it runs">',
        f"<style>{''.join(rules)}</style>", f'<rect width="{width}" height="{height}" rx="9" fill="#161b22"/>', dots,
        f'<text x="{LEFT}" y="{TOP}"><tspan fill="#7fd197">$</tspan> {COMMAND}</text>', *texts, "</svg>", "",
    ])  # fmt: skip


if __name__ == "__main__":
    found, seconds = record([str(Path(sys.executable).parent / "nebula"), "demo", "--any-port"])
    (HERE / "demo.svg").write_text(drawn(found, seconds))
