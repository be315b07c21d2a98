"""A server that looks like a node to the console, with made-up clusters:
`python -m tests.broker.admin.pages.fake 8099`.

`http://127.0.0.1:8099/three/` shows three healthy nodes; empty, many, dying and broken are other scenes. A POST to
`/three/fake/down?n1=silent` changes one, and `/three/fake/reset` brings it back.
"""

import json
import sys
import time
from typing import IO, Any, cast
from urllib.parse import parse_qsl, unquote, urlsplit

from twisted.internet.task import LoopingCall
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request, Site

from nebula.broker.http.console import mount
from tests.broker.admin.pages import failed_jobs, rights, tiers_and_mirrors
from tests.broker.admin.pages.world import OPEN, Answer, World, listed, reader

SCENES = ("three", "empty", "many", "dying", "broken", "chaos", "alice")

SCHEDULES: Answer = {
    "topic": "orders", "state": "running", "pending": 1, "due": 0, "late_s": 0.0, "next_due_ms": 4 * 10**12,
    "error": "",
    "next": [{"id": "invoice-7", "due_ms": 4 * 10**12, "offset": 0, "cron": None, "zone": None, "every_ms": None}],
}  # fmt: skip


class Api(Resource):
    """The /api resource of one scene."""

    isLeaf = True

    def __init__(self, scene: str) -> None:
        super().__init__()
        self.world = World(scene)
        self.limited = scene == "alice"
        """This scene is for a user who may not see the cluster."""

    def answer(self, path: str) -> Answer:
        """Return the response to a GET of `path`."""
        answer = self._answer(path)
        return answer if "error" in answer else {"at": time.time(), "last_event": self.world.place(), **answer}

    def _answer(self, path: str) -> Answer:
        split = urlsplit(path)
        parts = [unquote(part) for part in split.path.strip("/").split("/")][1:]
        pairs, world = parse_qsl(split.query), self.world
        query = dict(pairs)
        if self.limited and parts[:1] not in (["topics"], ["groups"], ["me"]):
            return {
                "error": {
                    "code": "NEB-2401",
                    "text": "alice is not authorized to describe the cluster. Ask an administrator.",
                    "todo": None,
                }
            }
        match parts:
            case ["cluster"]:
                return world.cluster()
            case ["map"]:
                return world.map()
            case ["nodes"]:
                return world.nodes_page()
            case ["raft"]:
                return world.raft(query)
            case ["stop"]:
                return world.stop([value for name, value in pairs if name == "node"])
            case ["topics"]:
                return listed([world.topic_row(name) for name in sorted(world.topics)], query, "topic")
            case ["groups"]:
                return {**listed([world.group_row(name) for name in world.groups], query, "group"), "incomplete": None}
            case ["failures"]:
                return {**listed([], query, "group"), "uncounted": 0, "expiring": []}
            case ["queues"]:
                return listed([], query, "group")
            case ["groups", "mailers"]:
                return world.group(next(iter(world.groups))) | failed_jobs.QUEUE
            case ["jobs", _name]:
                return failed_jobs.response(query)
            case ["transactions"]:
                return {**listed([OPEN], query, "transaction"), "incomplete": None}
            case ["topics", name] if name in world.topics:
                return world.topic(name) | {"may_publish": not self.limited}
            case ["lifetime", name] if name in world.topics:
                rule, unknown = "Records are kept.", {"silent_nodes": [], "unknown_partitions": 0, "other_groups": 0}
                return {
                    "rule": rule,
                    "text": rule,
                    "command": "",
                    "bytes": 9,
                    "oldest_s": 5,
                    "delayed_by": [],
                    **unknown,
                }
            case ["me"]:
                return reader("alice" if self.limited else None if world.is_open else "ops", world.is_open)
            case ["groups", name] if name in world.groups:
                return world.group(name)
            case ["rights" | "users" | "may" as page]:
                return rights.answer(page, query, world.is_open)
            case ["tiers" | "mirrors" | "mirrored", *_name]:
                return tiers_and_mirrors.response(parts)
            case ["schedules", *topic]:
                return {"status": SCHEDULES} if topic else listed([SCHEDULES], query, "topic")
            case ["timeline"]:
                return world.timeline()
            case ["chaos"]:
                return world.chaos()
            case ["history"]:
                return self.history(float(query.get("at", time.time() - 60)), float(query.get("seconds", 60)))
        return {"error": {"code": "NEB-2401", "text": f"There is no {' '.join(parts)}.", "todo": "Look at the list."}}

    def history(self, at: float, seconds: float) -> Answer:
        """A leader that changes every three seconds, and ten seconds that n1 does not remember."""
        now, map_ = time.time(), self.world.map()
        events = [
            {
                "id": i,
                "ts": at + 3 * i,
                "node": "n2",
                "kind": "raft",
                "group": f"orders-{i % 12}",
                "type": "elected",
                "from": "n1",
                "to": self.world.nodes[i % 3],
                "term": 6 + i,
                "offset": 850 + i,
                "cause": None,
            }
            for i in range(1, int(min(seconds, max(0, now - at)) / 3))
        ]
        gaps = [{"node": "n1", "from": at + 20, "until": at + 30}]
        return {
            "at": at,
            "until": min(now, at + seconds),
            "kept_from": now - (600 if self.world.down else 7200),
            "map": {"nodes": map_["nodes"], "topics": map_["topics"]},
            "events": events,
            "gaps": gaps,
        }

    def render_GET(self, request: Request) -> bytes | int:
        """A response, a search, or the stream."""
        path = "/api/" + request.uri.decode().partition("/api/")[2]
        if path.startswith("/api/events"):
            return self.stream(request, [value for name, value in parse_qsl(urlsplit(path).query) if name == "watch"])
        request.setHeader("content-type", "application/json")
        if path.startswith("/api/records"):
            query = dict(parse_qsl(urlsplit(path).query))
            return b"".join(json.dumps(line).encode() + b"\n" for line in self.world.records(query))
        response = self.answer(path)
        request.setResponseCode(404 if "error" in response else 200)
        return json.dumps(response).encode()

    def stream(self, request: Request, paths: list[str]) -> int:
        """Stream the complete responses once a second, and the events."""
        request.setHeader("content-type", "text/event-stream")
        count = 0

        def send_responses() -> None:
            nonlocal count
            for event in self.world.events[count:]:
                request.write(f"id: n2.{event['id']}\ndata: {json.dumps(event)}\n\n".encode())
            count = len(self.world.events)
            for path in paths:
                response = self.answer(path)
                body = (
                    {"path": path, "error": response["error"]}
                    if "error" in response
                    else {"path": path, "patch": response}
                )
                request.write(f"event: answer\ndata: {json.dumps(body)}\n\n".encode())

        loop = LoopingCall(send_responses)
        request.notifyFinish().addBoth(lambda _: loop.stop())
        loop.start(1)
        return NOT_DONE_YET

    def render_POST(self, request: Request) -> bytes:
        """An action. It is noted, and nothing more."""
        name = request.path.rpartition(b"/")[2].decode()
        body = json.load(cast(IO[bytes], request.content))
        preview = body.pop("preview", False)
        if not preview:
            self.world.actions.append((name, body))
        changes = [{"what": "orders-0", "from": "850", "to": "809"}, {"what": "orders-1", "from": "731", "to": "690"}]
        text = (
            "billing would read 82 records of orders again."
            if name == "group-reset"
            else f"{name} would be done."
            if preview
            else f"{name} is done."
        )
        request.setHeader("content-type", "application/json")
        return json.dumps(
            {
                "done": not preview,
                "text": text,
                "command": f"nebula {name.replace('-', ' ')}",
                "changes": changes if "reset" in name else [],
            }
        ).encode()


class Control(Resource):
    """Changes a scene, for tests."""

    isLeaf = True

    def __init__(self, api: Api, scene: str) -> None:
        super().__init__()
        self._api, self._scene = api, scene

    def render_POST(self, request: Request) -> bytes:
        """`down?n1=silent` makes n1 silent, `reset` restores the initial state,
        and `actions` lists the actions so far."""
        if request.path.endswith(b"reset"):
            self._api.world = World(self._scene)
        elif request.path.endswith(b"down"):
            self._api.world.down = {name.decode(): values[0].decode() for name, values in request.args.items()}
        return json.dumps(self._api.world.actions).encode()


def site() -> Site:
    """All scenes."""
    root = Resource()
    for scene in SCENES:
        child, api = Resource(), Api(scene)
        mount(child)
        child.putChild(b"api", api)
        child.putChild(b"fake", Control(api, scene))
        root.putChild(scene.encode(), child)
    return Site(root)


def main() -> None:
    """Listen until Ctrl-C, and say where."""
    from twisted.internet import reactor

    loop: Any = reactor
    print(loop.listenTCP(int(sys.argv[1]), site(), interface="127.0.0.1").getHost().port, flush=True)
    loop.run()


if __name__ == "__main__":
    main()
