"""Live streams: each reader gets each update once."""

from typing import Any, cast

from twisted.internet.defer import Deferred, succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin.live_streams import MAX_WATCHED_PATHS, LiveStream, LiveStreams, split
from nebula.broker.admin.merged_events import MergedEvents
from nebula.broker.admin.tables import BadRequest
from nebula.broker.kafka.connection import Caller, KafkaConnection

TIER = "quick"

READER = Caller(cast(KafkaConnection, None))


class FollowerTests(SynchronousTestCase):
    """Streams of one node."""

    def setUp(self) -> None:
        self.events = MergedEvents()
        self.answers: dict[str, Any] = {"cluster": {"at": 1, "nodes": {"n1": "up", "n2": "up"}}}
        self.requests: list[list[str]] = []
        self.followers = LiveStreams(self.events, self.answer)

    async def answer(self, path: list[str], _query: Any, _reader: Any) -> dict[str, Any]:
        self.requests.append(path)
        if path[0] not in self.answers:
            raise BadRequest("It is gone.")
        return dict(self.answers[path[0]])

    def send_updates(self) -> bool:
        return self.successResultOf(Deferred.fromCoroutine(self.followers.send_updates()))

    def follow(self, *watched: str, kinds: tuple[str, ...] = ()) -> tuple[LiveStream, list[Any]]:
        follower, sent = LiveStream(READER, "", list(kinds), list(watched)), list[Any]()
        follower.tell = lambda name, _place, data: sent.append((name, data))
        self.followers.add(follower)
        return follower, sent

    def test_changes(self) -> None:
        """If this fails, a page is sent whole every second, or misses what changed."""
        follower, sent = self.follow("/api/cluster")
        self.assertEqual(sent.pop()[1]["patch"], self.answers["cluster"])
        self.answers["cluster"] = {"at": 2, "nodes": {"n1": "up", "n2": "up"}}
        self.send_updates()
        self.assertEqual(sent.pop()[1]["patch"], {"at": 2}, "the page sees that the stream lives")
        self.answers["cluster"] = {"at": 3, "nodes": {"n1": "up", "n2": "away"}}
        self.send_updates()
        self.assertEqual(sent, [("answer", {"path": "/api/cluster", "patch": {"at": 3, "nodes": {"n2": "away"}}})])
        self.followers.remove(follower)
        self.assertFalse(self.send_updates())

    def test_one_answer_for_all(self) -> None:
        """If this fails, ten viewers cost ten times the work."""
        for _ in range(10):
            self.follow("/api/cluster")
        self.requests.clear()
        self.assertTrue(self.send_updates())
        self.assertEqual(self.requests, [["cluster"]])

    def test_a_deleted_topic(self) -> None:
        """If this fails, a topic's deletion ends the stream of everybody who looks at something else, too."""
        _, sent = self.follow("/api/topics/a%2Fb?q=x")
        self.assertEqual(sent[0][1]["error"]["text"], "It is gone.")
        self.assertEqual(split("/api/topics/a%2Fb?q=x"), (["topics", "a/b"], {"q": ["x"]}))

    def test_events(self) -> None:
        """If this fails, whoever asked for one kind of events gets all, or one event twice."""
        empty = dict.fromkeys(("group", "type", "from", "to", "term", "offset", "cause"))
        _, sent = self.follow(kinds=("raft",))
        for number, kind in ((1, "raft"), (2, "gossip"), (3, "raft")):
            self.events.add({"events": [{"id": number, "ts": 1.0, "node": "n1", "kind": kind, **empty}]})
            self.send_updates()
        self.assertEqual([data["id"] for _, data in sent], [1, 3])

    def test_refused(self) -> None:
        """If this fails, one page has a node make answers without end."""
        self.assertRaises(BadRequest, LiveStream, READER, "", [], ["/api/cluster"] * (MAX_WATCHED_PATHS + 1))
        self.assertRaises(BadRequest, LiveStream, READER, "", [], ["/metrics"])

    def test_lost_events_are_reported(self) -> None:
        """If this failed, a filtered stream would look complete although events were lost."""
        _, sent = self.follow(kinds=("raft",))
        for number, status, gone_since in (1, "dead", 1), (3, "left", 1), (4, "alive", None):
            self.events.add(
                {"events": [{"id": number, "ts": number, "node": "n1", "kind": "gossip", "type": status, "to": "n2"}]}
            )
            self.send_updates()
            self.assertEqual(self.events.gone("n2"), gone_since)
        self.assertEqual(sent, [("gap", {"gap": {"node": "n1", "after": 1, "before": 3}})])

    def test_a_stream_that_ends_before_it_begins(self) -> None:
        """If this failed, a page that is closed at once would have the cluster polled indefinitely."""
        follower = LiveStream(READER, "", [], [])
        self.followers.remove(follower)
        self.followers.add(follower)
        self.assertFalse(self.send_updates())

    def test_each_address_gets_its_own_response(self) -> None:
        """If this failed, an ACL for one address would apply to the user's streams from all other addresses."""
        streams = LiveStreams(self.events, lambda _path, _query, reader: succeed({"host": reader.host}))
        pages: dict[str, Any] = {"/127.0.0.1": {}, "/127.0.0.2": {}}
        for host, page in pages.items():
            stream = LiveStream(READER._replace(host=host), "", [], ["/api/topics"])
            stream.tell = lambda _name, _id, data, page=page: page.update(data["patch"])
            streams.add(stream)
        self.successResultOf(streams.send_updates())
        self.assertEqual([page["host"] for page in pages.values()], [*pages])
