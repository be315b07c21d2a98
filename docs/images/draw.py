"""Draws the manual's diagrams and plots: `python docs/images/draw.py` regenerates them.

Each picture paints its own background, so it is legible on light and dark pages.
A box may name the module that implements its step; that module must exist.
"""

from collections.abc import Callable
from html import escape
from pathlib import Path

HERE = Path(__file__).resolve().parent
NEBULA = HERE.parents[1] / "nebula"

STYLE = """
text{font:14px system-ui,"DejaVu Sans",sans-serif;fill:#1c2733;text-anchor:middle}
.page{fill:#fff}.left{text-anchor:start}.title{font-weight:600}.small{font-size:12px;fill:#55616e}
.module{font:12px ui-monospace,"DejaVu Sans Mono",monospace;fill:#3a5a9b}
.plain{fill:#f1f3f5;stroke:#98a2ad}.node{fill:#e4ecfd;stroke:#4263ba}.disk{fill:#dcf3e2;stroke:#2f8a4c}.band{fill:#f7f8fa}
.lost{fill:#fbe3e3;stroke:#c0392b}.axis{stroke:#98a2ad}.wait{fill:none;stroke:#c0392b;stroke-width:2;stroke-dasharray:5 4}
.bar{fill:#4263ba}.other{fill:#aeb8c4}.ours{fill:#2f8a4c}
.arrow{fill:none;stroke:#55616e;stroke-width:1.5;marker-end:url(#head)}.head{fill:#55616e}
@media (prefers-color-scheme:dark){
text{fill:#e6e9ed}.page{fill:#16181c}.small{fill:#aab4bf}.module{fill:#9db8f2}
.plain{fill:#2a2e34;stroke:#76808b}.node{fill:#22304f;stroke:#7d9be6}.disk{fill:#1d3a28;stroke:#62bd80}.band{fill:#1e2126}
.lost{fill:#4a2323;stroke:#ef8a80}.axis{stroke:#76808b}.wait{stroke:#ef8a80}
.bar{fill:#7d9be6}.other{fill:#5b6675}.ours{fill:#62bd80}
.arrow{stroke:#aab4bf}.head{fill:#aab4bf}}
"""  # noqa: E501
HEAD = (
    '<defs><marker id="head" viewBox="0 0 8 8" refX="7" refY="4" markerWidth="8" markerHeight="8" '
    'markerUnits="userSpaceOnUse"'
    ' orient="auto"><path class="head" d="M0,0 L8,4 L0,8 z"/></marker></defs>'
)


class Picture:
    """Boxes, arrows and words on a page of `width` by `height`."""

    def __init__(self, width: int, height: int) -> None:
        self._parts = [
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}">',
            f"<style>{STYLE}</style>",
            HEAD,
            f'<rect class="page" width="{width}" height="{height}" rx="8"/>',
        ]

    def text(self, x: float, y: float, words: str, kind: str = "") -> None:
        self._parts.append(f'<text class="{kind}" x="{x:g}" y="{y:g}">{escape(words)}</text>')

    def band(self, y: float, height: float, words: str, x: float = 22) -> None:
        """A stripe over the whole page: what happens in one stretch of time."""
        self._parts.append(f'<rect class="band" x="10" y="{y:g}" width="740" height="{height:g}" rx="6"/>')
        self.text(x, y + 22, words, "left small")

    def box(
        self, x: float, y: float, width: float, height: float, *lines: str, kind: str = "node", module: str = ""
    ) -> None:
        """A box with a title, further lines, and the module in `nebula` that it stands for."""
        if module and not (NEBULA / module).exists():
            raise FileNotFoundError(f"a picture names nebula/{module}")
        self._parts.append(f'<rect class="{kind}" x="{x:g}" y="{y:g}" width="{width:g}" height="{height:g}" rx="5"/>')
        rows = [(line, "small" if number else "title") for number, line in enumerate(lines)]
        if module:
            rows.append((module.removeprefix("broker/"), "module"))
        top = y + height / 2 - 9 * (len(rows) - 1) + 5
        for number, (words, style) in enumerate(rows):
            self.text(x + width / 2, top + 18 * number, words, style)

    def arrow(self, *points: tuple[float, float]) -> None:
        path = " L".join(f"{x:g},{y:g}" for x, y in points)
        self._parts.append(f'<path class="arrow" d="M{path}"/>')

    def line(self, x1: float, y1: float, x2: float, y2: float, kind: str = "axis") -> None:
        self._parts.append(f'<path class="{kind}" d="M{x1:g},{y1:g} L{x2:g},{y2:g}"/>')

    def bar(self, x: float, y: float, width: float, height: float, kind: str = "bar") -> None:
        """A piece of a plot, or of a time line."""
        self._parts.append(f'<rect class="{kind}" x="{x:g}" y="{y:g}" width="{width:g}" height="{height:g}" rx="3"/>')

    def svg(self) -> str:
        return "\n".join([*self._parts, "</svg>", ""])


def topic() -> Picture:
    """A topic's partitions, who appends and who reads."""
    picture = Picture(760, 250)
    for row, count in enumerate((9, 6, 8)):
        y = 24 + 58 * row
        picture.text(20, y + 23, f"alerts-{row}", "left title")
        for offset in range(count):
            picture.box(100 + 46 * offset, y, 46, 36, str(offset))
        end = 100 + 46 * count
        picture.arrow((end + 50, y + 18), (end + 6, y + 18))
        picture.text(end + 58, y + 23, "new records", "left small")
    for offset, name in ((2, "A"), (6, "B")):
        x = 100 + 46 * offset + 23
        picture.arrow((x, 212), (x, 180))
        picture.text(x, 230, f"consumer {name} reads offset {offset}", "small")
    return picture


def commit() -> Picture:
    """A record is acknowledged once two of three nodes have it on disk."""
    picture = Picture(760, 250)
    picture.box(20, 90, 110, 50, "producer", kind="plain")
    for x, y, name, role in ((290, 85, "n1", "leader"), (570, 20, "n2", "follower"), (570, 155, "n3", "follower")):
        picture.box(x, y, 130, 50, name, role)
        picture.box(x, y + 50, 130, 26, "disk", kind="disk")
    picture.arrow((130, 105), (286, 105))
    picture.text(208, 97, "1 produce request", "small")
    picture.arrow((355, 85), (355, 40), (566, 40))
    picture.text(460, 32, "2 replicate", "small")
    picture.arrow((420, 125), (490, 125), (490, 175), (566, 175))
    picture.text(526, 192, "2 replicate", "small")
    picture.arrow((635, 96), (635, 105), (424, 105))
    picture.text(500, 97, "3 fsynced", "small")
    picture.arrow((290, 125), (134, 125))
    picture.text(208, 143, "4 acknowledgement", "small")
    return picture


def node() -> Picture:
    """The components of a node: the broker's layers, and the core packages that they use."""
    picture = Picture(760, 594)
    columns = (20, 186, 352)
    for x, words, end in zip(columns, ("Kafka clients", "HTTP clients", "other nodes"), (206, 82, 330), strict=True):
        picture.box(x, 14, 146, 34, words, kind="plain")
        middle = x + (138 if end > 300 else 73)  # the longest arrow passes a box
        picture.arrow((middle, 48), (middle, end))
    picture.text(640, 28, "core packages without I/O:", "small")
    picture.text(640, 44, "no sockets, threads or clocks", "small")
    rows = (
        ((186, 146, "http", "console, REST API"), (352, 128, "security", "users, secrets")),
        ((186, 146, "admin", "reports, actions"), (352, 128, "mirrors", "follow clusters")),
        ((20, 146, "kafka", "Kafka’s APIs"), (186, 146, "queues", "delivery of jobs"),
         (352, 128, "health", "metrics, fitness"),
         (540, 200, "wire", "Kafka’s messages")),
        ((20, 146, "coordinators", "groups, transactions"), (186, 146, "tiers", "tiered storage"),
         (540, 200, "cluster", "topics, nodes, groups")),
        ((20, 146, "upkeep", "retention, compaction"), (186, 146, "control", "controller, placement"),
         (352, 146, "network", "listeners, peers"),
         (540, 200, "gossip", "failure detection")),
        ((20, 478, "replicas", "appends, replication and commits"), (540, 200, "raft", "elections, log replication")),
        ((20, 478, "disk", "files, group commit"), (540, 200, "storage", "segments, journal, recovery")),
        ((20, 478, "process", "event loop, threads, logging"), (540, 200, "records", "record batches")),
    )  # fmt: skip
    for number, row in enumerate(rows):
        for x, width, name, words in row:
            picture.box(x, 86 + 62 * number, width, 52, name, words, kind="disk" if x == 540 else "node")
    return picture


def publish() -> Picture:
    """The path of a record batch from socket to acknowledgement."""
    picture = Picture(760, 476)
    picture.band(10, 120, "while the node reads its sockets")
    picture.box(22, 50, 84, 56, "producer", kind="plain")
    steps = (
        ("1 read the request", "broker/kafka/server.py"),
        ("2 check the batch", "broker/kafka/client_sockets.py"),
        ("3 assign offsets", "broker/replicas/replica.py"),
    )
    for number, (words, module) in enumerate(steps):
        x = 138 + 204 * number
        picture.arrow((x - 32, 78), (x - 4, 78))
        picture.box(x, 50, 172, 56, words, module=module)
    picture.band(140, 186, "at the end of the event-loop iteration, for all new batches")
    picture.arrow((632, 106), (632, 178))
    picture.box(546, 182, 172, 56, "4 run pending work", module="broker/replicas/drain.py")
    picture.box(284, 182, 214, 56, "5 send to the followers", module="broker/network/peers.py")
    picture.box(284, 256, 214, 56, "5 write and sync", module="broker/disk/commit.py", kind="disk")
    picture.box(22, 182, 214, 56, "followers", "check, write and sync", kind="disk")
    picture.arrow((546, 210), (502, 210))
    picture.arrow((284, 210), (240, 210))
    picture.arrow((632, 238), (632, 284), (502, 284))
    picture.band(336, 130, "when a majority has it on disk", x=220)
    picture.arrow((70, 238), (70, 372))
    picture.arrow((284, 284), (150, 284), (150, 372))
    steps = (
        ("6 commit", "raft/leader.py"),
        ("7 build the response", "broker/replicas/appends.py"),
        ("8 respond in order", "broker/kafka/server.py"),
    )
    for number, (words, module) in enumerate(steps):
        x = 22 + 204 * number
        picture.box(x, 376, 172, 56, words, module=module)
        picture.arrow((x + 172, 404), (x + 200, 404))
    picture.box(634, 376, 84, 56, "producer", kind="plain")
    return picture


def fetch() -> Picture:
    """The path of a fetch: from the request to the bytes of a segment, perhaps after a wait."""
    picture = Picture(760, 216)
    picture.box(22, 20, 84, 56, "consumer", kind="plain")
    picture.box(138, 20, 172, 56, "1 read the request", module="broker/kafka/server.py")
    picture.box(342, 20, 172, 56, "2 find the replica", module="broker/kafka/apis/fetch.py")
    picture.box(546, 20, 192, 56, "3 find the range", module="broker/replicas/replica.py")
    for x in (106, 310, 514):
        picture.arrow((x, 48), (x + 28, 48))
    picture.box(546, 140, 192, 56, "4 read the segment", module="storage/chain.py", kind="disk")
    picture.arrow((642, 76), (642, 136))
    picture.box(342, 140, 172, 56, "5 enough bytes?", module="broker/kafka/apis/fetch.py")
    picture.arrow((546, 168), (518, 168))
    picture.arrow((360, 140), (360, 80))
    picture.text(370, 104, "no: wait for the next commit,", "left small")
    picture.text(370, 120, "then read again", "left small")
    picture.box(138, 140, 172, 56, "6 respond in order", module="broker/kafka/server.py")
    picture.arrow((342, 168), (314, 168))
    picture.text(326, 158, "yes", "small")
    picture.arrow((138, 168), (64, 168), (64, 80))
    return picture


def ports() -> Picture:
    """The four ports of a node, and the clients of each."""
    picture = Picture(760, 244)
    picture.box(570, 20, 170, 204, "node", "--port 5001")
    rows = (
        ("other nodes", "UDP 5001", "gossip: failure detection", "P"),
        ("other nodes", "TCP 6001", "Raft: replication, elections", "P + 1000"),
        ("Kafka clients", "TCP 7001", "Kafka protocol", "P + 2000"),
        ("HTTP clients", "TCP 8001", "console, health, metrics", "P + 3000"),
    )
    for number, (who, port, what, rule) in enumerate(rows):
        y = 20 + 54 * number
        picture.box(20, y, 150, 42, who, kind="plain")
        picture.arrow((170, y + 21), (566, y + 21))
        picture.text(185, y + 15, what, "left small")
        picture.text(470, y + 15, port, "title")
        picture.text(470, y + 36, rule, "small")
    return picture


def stop() -> Picture:
    """A cluster of three nodes tolerates the loss of any one."""
    picture = Picture(760, 236)
    scenes = (
        ("all nodes are up", "", "Any one node may be stopped."),
        ("one node is down", "n1", "Writes continue. Stop no other node."),
        ("two nodes are down", "n1 n2", "The cluster is unavailable. No data is lost."),
    )
    for number, (title, stopped, verdict) in enumerate(scenes):
        x = 20 + 248 * number
        picture.text(x + 112, 30, title, "title")
        for place, name in enumerate(("n1", "n2", "n3")):
            is_down = name in stopped.split()
            state, kind = ("down", "lost") if is_down else ("up", "disk")
            picture.box(x + 76 * place, 50, 68, 62, name, state, kind=kind)
        left = 3 - len(stopped.split())
        picture.text(x + 112, 142, f"{left} of 3 nodes: " + ("quorum" if left > 1 else "no quorum"), "small")
        words = verdict.split(". ")
        picture.text(x + 112, 176, words[0].removesuffix(".") + ".")
        picture.text(x + 112, 198, words[1] if len(words) > 1 else "")
    return picture


def rebalance() -> Picture:
    """Rebalances after a member joins, and after one crashes."""
    picture = Picture(760, 330)
    picture.band(10, 142, "a third consumer joins")
    picture.band(162, 158, "a consumer crashes")
    left, right = 70, 730
    for y, name in ((52, "first"), (78, "second"), (104, "third"), (204, "first"), (230, "second"), (256, "third")):
        picture.text(34, y + 14, name, "left small")
    for y in (52, 78):
        picture.bar(left + 40, y, 240, 18)
        picture.bar(left + 330, y, right - left - 330, 18)
    picture.bar(left + 330, 104, right - left - 330, 18, "ours")
    picture.line(left + 200, 113, left + 326, 113, "wait")
    picture.text(left + 262, 141, "it waits for the others’ next heartbeat: at most 3 s", "small")
    picture.text(left + 530, 141, "all three consume", "small")
    for y in (204, 230):
        picture.bar(left + 40, y, 400, 18)
        picture.bar(left + 480, y, right - left - 480, 18)
    picture.bar(left + 40, 256, 90, 18)
    picture.line(left + 134, 265, left + 436, 265, "wait")
    picture.text(left + 286, 296, "its partitions wait for the session timeout: 45 s", "small")
    picture.text(left + 560, 296, "the others take them over", "small")
    return picture


def job() -> Picture:
    """The states of a job, as its program sees them."""
    picture = Picture(760, 290)
    picture.box(20, 110, 130, 56, "scheduled", "published with at=", kind="plain")
    picture.box(200, 110, 120, 56, "waiting", "for a worker")
    picture.box(400, 110, 130, 56, "running", "one attempt")
    picture.box(620, 110, 120, 56, "finished", kind="disk")
    picture.box(290, 14, 150, 56, "waiting to retry", "the pause grows", kind="plain")
    picture.box(400, 220, 130, 56, "dead letter", "kept in a topic", kind="lost")
    for words, x, y, *points in (
        ("due", 174, 130, (150, 138), (196, 138)),
        ("delivered", 358, 120, (320, 127), (396, 127)),
        ("worker ends", 360, 168, (400, 150), (324, 150)),
        ("returns", 573, 130, (530, 138), (616, 138)),
        ("raises", 492, 80, (465, 110), (465, 42), (444, 42)),
        ("due", 242, 80, (290, 42), (260, 42), (260, 106)),
        ("GiveUp, last attempt, or repeated crashes", 596, 198, (465, 166), (465, 216)),
        ("resent", 330, 240, (400, 248), (260, 248), (260, 170)),
    ):
        picture.arrow(*points)
        picture.text(x, y, words, "small")
    return picture


PICTURES: dict[str, Callable[[], Picture]] = {
    "topic": topic,
    "commit": commit,
    "node": node,
    "publish": publish,
    "fetch": fetch,
    "ports": ports,
    "stop": stop,
    "rebalance": rebalance,
    "job": job,
}

if __name__ == "__main__":
    for name, draw in PICTURES.items():
        (HERE / f"{name}.svg").write_text(draw().svg())
