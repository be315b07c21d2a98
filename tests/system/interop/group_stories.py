"""Scenarios of consumer groups for Kafka and Nebula, which record each response with numbered members."""

import struct
import time
from collections.abc import Callable, Iterator
from typing import Any

from nebula.ports import HostPort
from nebula.testing.wireclient import WireClient
from tests.support.apis import Api

TOPIC, OTHER = "judged", "judged-too"
SUBSCRIPTION = struct.pack(">hih", 0, 1, len(TOPIC)) + TOPIC.encode() + struct.pack(">i", 0)
"""A consumer's metadata that names TOPIC alone."""
LEFT_OUT = ("throttle_time_ms", "error_message", "client_host", "host", "port")
"""Two brokers fill these differently."""
RETRY = {14, 15, 16}
"""A coordinator that is loading or moving says so, and clients ask again."""


class Teller:
    """Sends requests to one broker, and records the responses."""

    def __init__(self, address: HostPort, group: str) -> None:
        self.address, self.group = address, group
        self.told: list[tuple[str, Any]] = []
        self.names: dict[str, str] = {}
        self._clients: dict[str, WireClient] = {}

    def close(self) -> None:
        for client in self._clients.values():
            client.close()

    def client(self, client_name: str) -> WireClient:
        """Return a separate connection for each client that may have to wait."""
        if client_name not in self._clients:
            self._clients[client_name] = WireClient(self.address, 60)
        return self._clients[client_name]

    def ask(self, what: str, api: int, version: int, client_name: str = "", **body: Any) -> dict[str, Any]:
        """One request and its response."""
        for _ in range(100):
            try:
                response = self.client(client_name).call(api, version, {"group_id": self.group, **body})
            except ConnectionError:
                del self._clients[client_name]
                response = {"closed": True}
            if response.get("error_code") not in RETRY and not RETRY & {
                row.get("error_code") for row in rows(response)
            }:
                break
            time.sleep(0.1)
        self.told.append((what, self.named(response)))
        return response

    def named(self, value: Any) -> Any:
        """Replace member IDs with m1, m2 in the order of their appearance, and omit the fields that always differ."""
        if isinstance(value, dict):
            kept = {key: v for key, v in value.items() if key not in LEFT_OUT}
            return {key: self._id(v) if key in ("member_id", "leader") else self.named(v) for key, v in kept.items()}
        if isinstance(value, list):
            items = [self.named(item) for item in value]
            return sorted(items, key=str) if items and isinstance(items[0], dict) else items
        return bytes(value) if isinstance(value, memoryview) else value

    def _id(self, member_id: str) -> str:
        return self.names.setdefault(member_id, f"m{len(self.names) + 1}") if member_id else ""

    # ── the calls, with what is usual ───────────────────────────────────────────────────────────────────────────────

    def join_body(self, **overrides: Any) -> dict[str, Any]:
        return {
            "group_id": self.group,
            "session_timeout_ms": 60_000,
            "rebalance_timeout_ms": 120_000,
            "member_id": "",
            "protocol_type": "consumer",
            "protocols": [{"name": "range", "metadata": SUBSCRIPTION}],
            **overrides,
        }

    def join(self, what: str, version: int = 5, client_name: str = "", **options: Any) -> dict[str, Any]:
        return self.ask(what, Api.JoinGroup, version, client_name, **self.join_body(**options))

    def member(self, version: int = 5, **options: Any) -> dict[str, Any]:
        """Join as a new member that gets its id first, as every client since KIP-394."""
        first = self.join("a new member", version, **options)
        return self.join("with its id", version, **{**options, "member_id": first["member_id"]})

    def sync(
        self, what: str, joined: dict[str, Any], version: int = 3, client_name: str = "", **overrides: Any
    ) -> dict[str, Any]:
        body = {
            "generation_id": joined["generation_id"],
            "member_id": joined["member_id"],
            "assignments": [],
            **overrides,
        }
        return self.ask(what, Api.SyncGroup, version, client_name, **body)

    def beat(self, what: str, joined: dict[str, Any], version: int = 3, **overrides: Any) -> dict[str, Any]:
        body = {"generation_id": joined["generation_id"], "member_id": joined["member_id"], **overrides}
        return self.ask(what, Api.Heartbeat, version, **body)

    def commit(self, what: str, version: int = 7, client_name: str = "", **overrides: Any) -> dict[str, Any]:
        part = {"partition_index": overrides.pop("partition", 0), "committed_offset": overrides.pop("offset", 5)}
        part |= {
            "committed_metadata": overrides.pop("metadata", "m"),
            "committed_leader_epoch": overrides.pop("epoch", -1),
        }
        topics = [{"name": overrides.pop("topic", TOPIC), "partitions": [part]}]
        body = {
            "generation_id_or_member_epoch": -1,
            "member_id": "",
            "retention_time_ms": -1,
            "topics": topics,
            **overrides,
        }
        return self.ask(what, Api.OffsetCommit, version, client_name, **body)

    def offsets(self, what: str, version: int = 7, **options: Any) -> dict[str, Any]:
        topics = [{"name": TOPIC, "partition_indexes": [0]}]
        return self.ask(what, Api.OffsetFetch, version, topics=options.pop("topics", topics), **options)

    def tick(self, what: str) -> None:
        """Describe and list."""
        self.ask(f"{what}: describe", Api.DescribeGroups, 5, groups=[self.group], include_authorized_operations=True)
        listed = self.ask(f"{what}: list", Api.ListGroups, 5, states_filter=[], types_filter=[])
        self.told[-1] = (self.told[-1][0], self.named([g for g in listed["groups"] if g["group_id"] == self.group]))


def rows(answer: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Return the rows of a response for a batch of groups."""
    for key in ("groups", "results", "topics"):
        for row in answer.get(key) or []:
            yield row
            yield from row.get("partitions") or []


def assigned(joined: dict[str, Any], data: bytes = b"all") -> dict[str, Any]:
    return {"assignments": [{"member_id": joined["member_id"], "assignment": data}]}


# ── the stories ─────────────────────────────────────────────────────────────────────────────────────────────────────


def one_member(t: Teller) -> None:
    """One member joins an empty group and leaves it."""
    t.tick("before")
    joined = t.member()
    t.commit("commit before the assignment", member_id=joined["member_id"], generation_id_or_member_epoch=1)
    t.beat("heartbeat before the assignment", joined)
    t.sync("sync", joined, **assigned(joined))
    t.sync("sync again", joined, **assigned(joined, b"another"))
    t.beat("heartbeat", joined)
    t.beat("heartbeat of another generation", {**joined, "generation_id": 7})
    t.beat("heartbeat of nobody", {**joined, "member_id": "nobody"})
    t.sync("sync of another generation", {**joined, "generation_id": 7})
    own = {"member_id": joined["member_id"], "generation_id_or_member_epoch": 1}
    t.commit("commit", **own)
    t.commit("commit, another generation", **{**own, "generation_id_or_member_epoch": 7})
    t.commit("commit, generation -1", **{**own, "generation_id_or_member_epoch": -1})
    t.commit("commit as nobody", **{**own, "member_id": "nobody"})
    t.commit("commit as a simple consumer")
    t.tick("stable")
    t.ask("delete while running", Api.DeleteGroups, 2, groups_names=[t.group])
    for topic in (TOPIC, OTHER):
        topics = [{"name": topic, "partitions": [{"partition_index": 0}]}]
        t.ask(f"delete offsets of {topic}", Api.OffsetDelete, 0, topics=topics)
    t.offsets("offsets")
    t.ask("leave as nobody", Api.LeaveGroup, 1, member_id="nobody")
    t.ask("leave", Api.LeaveGroup, 1, member_id=joined["member_id"])
    t.beat("heartbeat after leaving", joined)
    t.commit("commit after leaving", **own)
    t.commit("commit as a simple consumer after all", offset=6)
    t.tick("empty")
    t.join("join with the old id", member_id=joined["member_id"])
    t.ask("delete", Api.DeleteGroups, 2, groups_names=[t.group])
    t.offsets("offsets of what is deleted")
    t.tick("deleted")


def two_members(t: Teller) -> None:
    """The second starts a rebalance."""
    first = t.member()
    t.sync("sync", first, **assigned(first))
    second = t.join("another new member")
    t.client("second").send(Api.JoinGroup, 5, t.join_body(member_id=second["member_id"]))
    while (
        t.client("").call(Api.Heartbeat, 3, {"group_id": t.group, "generation_id": 1, "member_id": first["member_id"]})[
            "error_code"
        ]
        != 27
    ):
        time.sleep(0.02)
    t.sync("sync while it rebalances", first)
    t.commit("commit while it rebalances", member_id=first["member_id"], generation_id_or_member_epoch=1)
    t.tick("rebalancing")
    first = t.join("join again", member_id=first["member_id"])
    second = t.client("second").answer(Api.JoinGroup, 5)
    t.told.append(("the second hears", t.named(second)))
    t.join("the follower joins again", member_id=second["member_id"])
    t.tick("being assigned")
    t.client("second").send(
        Api.SyncGroup, 3, {"group_id": t.group, "generation_id": 2, "member_id": second["member_id"], "assignments": []}
    )
    t.sync("the leader assigns", first, assignments=[{"member_id": second["member_id"], "assignment": b"half"}])
    t.told.append(("the follower's part", t.named(t.client("second").answer(Api.SyncGroup, 3))))
    t.join("the follower joins again, stable", member_id=second["member_id"])
    other = [{"name": "other", "metadata": b"m"}]
    t.join("another assignor", protocols=other)
    t.join("another type", protocol_type="connect")
    members = [{"member_id": m, "group_instance_id": None} for m in (second["member_id"], "nobody", first["member_id"])]
    t.ask("all leave", Api.LeaveGroup, 3, members=members)
    t.tick("left")


def static_members(t: Teller) -> None:
    """KIP-345."""
    first = t.join("static", group_instance_id="i1")
    t.sync("sync", first, group_instance_id="i1", **assigned(first))
    back = t.join("back", group_instance_id="i1")
    t.beat("the old id is fenced", first, group_instance_id="i1")
    t.sync("and cannot sync", first, group_instance_id="i1")
    old = {"member_id": first["member_id"], "generation_id_or_member_epoch": 1, "group_instance_id": "i1"}
    t.commit("nor commit", **old)
    t.join("nor join", member_id=first["member_id"], group_instance_id="i1")
    t.beat("nor without its instance", first)
    t.sync("the new one has the assignment", back, group_instance_id="i1")
    t.commit("and commits", **{**old, "member_id": back["member_id"]})
    newest = t.join("back, version 9", 9, group_instance_id="i1", reason="deployed")
    t.sync("it has it too", newest, 5, group_instance_id="i1", protocol_type="consumer", protocol_name="range")
    t.beat("an unknown instance", newest, group_instance_id="i2")
    t.join("an unknown instance with an id", member_id="nobody", group_instance_id="i2")
    t.tick("stable")
    t.ask(
        "leave with a fenced id",
        Api.LeaveGroup,
        3,
        members=[{"member_id": first["member_id"], "group_instance_id": "i1"}],
    )
    t.ask("leave an unknown instance", Api.LeaveGroup, 3, members=[{"member_id": "", "group_instance_id": "i2"}])
    t.ask("leave by instance", Api.LeaveGroup, 4, members=[{"member_id": "", "group_instance_id": "i1"}])
    t.tick("left")


def of_another_kind(t: Teller) -> None:
    """Connect's groups: opaque, and not for OffsetDelete while they run."""
    joined = t.member(protocol_type="connect", protocols=[{"name": "compatible", "metadata": b"\xff\xff"}])
    t.sync("sync, wrong type", joined, 5, protocol_type="consumer", protocol_name="compatible")
    t.sync("sync, wrong name", joined, 5, protocol_type="connect", protocol_name="range")
    t.sync("sync, nothing said", joined, 5, protocol_type=None, protocol_name=None)
    t.sync("sync", joined, 5, protocol_type="connect", protocol_name="compatible", **assigned(joined))
    t.tick("stable")
    topics = [{"name": TOPIC, "partitions": [{"partition_index": 0}]}]
    t.ask("delete offsets", Api.OffsetDelete, 0, topics=topics)
    t.ask("leave", Api.LeaveGroup, 2, member_id=joined["member_id"])
    t.ask("delete offsets when empty", Api.OffsetDelete, 0, topics=topics)


def simple_consumers(t: Teller) -> None:
    """Offsets without members."""
    for version in (7, 8, 9):
        own: dict[str, Any] = {"member_id": "x", "generation_id_or_member_epoch": 3}
        t.commit(f"for a group that does not exist v{version}", version, **own)
    t.offsets("of no group")
    t.commit("negative offset", offset=-5)
    t.commit("offset -1", offset=-1, partition=1)
    t.commit("partition -1", partition=-1)
    t.commit("no metadata", metadata=None, partition=2)
    t.commit("with an epoch", epoch=3)
    t.commit("no topics", topics=[])
    for version in (1, 2, 5, 6, 7):
        t.offsets(f"offsets v{version}", version)
    t.offsets("all", 7, topics=None)
    t.offsets("stable ones", 7, require_stable=True)
    t.offsets("none", 7, topics=[])
    t.tick("simple")
    t.ask(
        "delete offsets",
        Api.OffsetDelete,
        0,
        topics=[
            {"name": TOPIC, "partitions": [{"partition_index": p} for p in (0, 9)]},
            {"name": "nobody", "partitions": [{"partition_index": 0}]},
        ],
    )
    t.offsets("all that is left", 7, topics=None)


def no_group_at_all(t: Teller) -> None:
    """Requests about groups that do not exist, and about none."""
    nobody = {"generation_id": 1, "member_id": "nobody"}
    for group in (t.group, ""):
        t.group, name = group, repr(bool(group))
        t.join(f"{name} join as somebody", member_id="somebody")
        t.beat(f"{name} heartbeat", nobody)
        t.sync(f"{name} sync", nobody)
        t.sync(f"{name} sync v5", nobody, 5, protocol_type="consumer", protocol_name="range")
        for version in (0, 2):
            t.ask(f"{name} leave v{version}", Api.LeaveGroup, version, member_id="nobody")
        for version in (3, 5):
            members = [{"member_id": "nobody", "group_instance_id": None}]
            t.ask(f"{name} leave v{version}", Api.LeaveGroup, version, members=members)
            t.ask(f"{name} nobody leaves v{version}", Api.LeaveGroup, version, members=[])
        t.offsets(f"{name} offsets v1", 1)
        t.offsets(f"{name} offsets", 5)
        groups = [{"group_id": t.group, "topics": None, "member_id": None, "member_epoch": -1}]
        t.ask(f"{name} offsets v8", Api.OffsetFetch, 8, groups=groups)
        for version in (0, 5, 6):
            t.ask(f"{name} describe v{version}", Api.DescribeGroups, version, groups=[t.group])
        t.ask(f"{name} delete", Api.DeleteGroups, 2, groups_names=[t.group])
        t.ask(
            f"{name} delete offsets",
            Api.OffsetDelete,
            0,
            topics=[{"name": TOPIC, "partitions": [{"partition_index": 0}]}],
        )
    t.group = ""
    t.commit("commit without a group")
    t.join("join without a group and a moment", session_timeout_ms=1)


def finding(t: Teller) -> None:
    """FindCoordinator, with and without a name."""
    for version in (1, 3):
        for key in (t.group, ""):
            t.ask(f"v{version} {key!r}", Api.FindCoordinator, version, key=key, key_type=0)
    for version in (4, 6):
        for keys in ([t.group, "", "other"], []):
            t.ask(f"v{version} {keys}", Api.FindCoordinator, version, coordinator_keys=keys, key_type=0)
    t.ask("a strange kind", Api.FindCoordinator, 4, coordinator_keys=["x"], key_type=9)


def late_and_wrong(t: Teller) -> None:
    """A member's invalid requests during an assignment, and in old versions."""
    old = t.join("version 0", 0, rebalance_timeout_ms=0)
    t.join("the same again, unchanged", 0, member_id=old["member_id"])
    t.sync("another protocol's name", old, 5, protocol_type="consumer", protocol_name="other")
    t.beat("an instance it has not", old, group_instance_id="i9")
    t.commit("with an instance", member_id=old["member_id"], generation_id_or_member_epoch=1, group_instance_id="i9")
    t.sync("the assignment of somebody else", old, assignments=[{"member_id": "nobody", "assignment": b"x"}])
    t.sync("what it got", old)
    t.tick("stable")
    t.ask(
        "leave twice at once",
        Api.LeaveGroup,
        3,
        members=[{"member_id": old["member_id"], "group_instance_id": None}] * 2,
    )
    t.ask("leave", Api.LeaveGroup, 0, member_id=old["member_id"])
    for session in (5_999, 1_800_001):
        t.join(f"a session of {session}", session_timeout_ms=session)


def filters(t: Teller) -> None:
    """ListGroups' filters."""
    t.commit("one empty group")
    for states in (["Empty"], ["empty"], ["Stable"], ["Stable", "EMPTY"], ["NoState"]):
        for kinds in ([], ["classic"], ["Classic"], ["consumer"], ["nokind"]):
            response = t.ask(f"{states} {kinds}", Api.ListGroups, 5, states_filter=states, types_filter=kinds)
            ours = [g for g in response["groups"] if g["group_id"] == t.group]
            t.told[-1] = (t.told[-1][0], (response["error_code"], t.named(ours)))


STORIES: dict[str, Callable[[Teller], None]] = {
    story.__name__: story
    for story in (
        one_member,
        two_members,
        static_members,
        of_another_kind,
        simple_consumers,
        no_group_at_all,
        finding,
        late_and_wrong,
        filters,
    )
}
