"""Steps of groups of all four kinds: members come, rest, commit, leave and die; operators look, reset and delete.

Which member gets which partition is a broker's own choice.
So a program sees what is read, whether twice, and how evenly.
"""

import asyncio
import secrets
import struct
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from nebula.wire import errors
from tests.system.judge.records import LONG_MS, producer
from tests.system.judge.stage import Body, Line, Stage, codes, error_name, step
from tests.system.judge.topics import configure

Place = tuple[str, int]
BEATS = {"consumer": "ConsumerGroupHeartbeat", "share": "ShareGroupHeartbeat", "streams": "StreamsGroupHeartbeat"}
DESCRIPTIONS = {
    "classic": ("DescribeGroups", 6), "consumer": ("ConsumerGroupDescribe", 1), "share": ("ShareGroupDescribe", 1),
    "streams": ("StreamsGroupDescribe", 1),
}  # fmt: skip
OWN_CHOICE = (
    "group_epoch", "assignment_epoch", "member_epoch", "assignment", "target_assignment", "member_assignment",
    "member_metadata",
)  # fmt: skip
NO_GROUP_DELAYS = {kind: {f"{kind}.assignment.interval.ms": "0"} for kind in BEATS}
NO_GROUP_DELAYS["streams"]["streams.initial.rebalance.delay.ms"] = "0"


@dataclass
class Member:
    """The client-side state of a group member."""

    who: str
    group: str
    kind: str
    topics: Sequence[str]
    instance: str | None
    assignor: str | None
    line: Line
    id: str = ""
    epoch: int = 0
    owned: set[Place] = field(default_factory=set)
    error: int = 0
    """Why it is no member any more."""
    told: bool = False
    """Does the group know its subscription?"""
    joining: asyncio.Task[None] | None = None
    pattern: str | None = None
    status: Any = None
    queue: Any = None
    """The member's session, if it takes records of a queue."""

    def named(self, stage: Stage) -> Body:
        """The fields that name this member in a request."""
        epochs = dict.fromkeys(("member_epoch", "generation_id", "generation_id_or_member_epoch"), self.epoch)
        instance = dict.fromkeys(("instance_id", "group_instance_id"), self.instance)
        return {"group_id": stage.name(self.group), "member_id": self.id, **epochs, **instance}


def _text(name: str) -> bytes:
    return struct.pack(">h", len(name)) + name.encode()


def _by_topic(partitions: Any) -> dict[str, list[int]]:
    return {topic: sorted(index for each, index in partitions if each == topic) for topic, _ in sorted(partitions)}


def _assignment(stage: Stage, partitions: Sequence[Place]) -> bytes:
    """Encode an assignment as consumers do."""
    rows = [
        _text(stage.name(topic)) + struct.pack(f">i{len(tps)}i", len(tps), *tps)
        for topic, tps in _by_topic(partitions).items()
    ]
    return struct.pack(">hi", 0, len(rows)) + b"".join(rows) + struct.pack(">i", -1)


def _assigned(stage: Stage, data: bytes) -> set[Place]:
    partitions, position = set(), 6
    for _ in range(int.from_bytes(data[2:6], "big")):
        (size,) = struct.unpack_from(">h", data, position)
        topic, (count,) = (
            stage.plain(data[position + 2 : position + 2 + size].decode()),
            struct.unpack_from(">i", data, position + 2 + size),
        )
        partitions |= {(topic, index) for index in struct.unpack_from(f">{count}i", data, position + 6 + size)}
        position += 6 + size + 4 * count
    return partitions


def _places(stage: Stage, topics: Sequence[str]) -> set[Place]:
    return {(topic, index) for topic in topics for index in range(stage.partitions.get(topic, 0))}


def _members(stage: Stage, group: str) -> list[Member]:
    return [member for member in stage.members.values() if member.group == group and not member.error]


async def _join_classic(stage: Stage, member: Member) -> None:
    """JoinGroup and SyncGroup. The leader deals the partitions out in turns."""
    names = b"".join(_text(stage.name(topic)) for topic in member.topics)
    subscription = struct.pack(">hi", 1, len(member.topics)) + names + struct.pack(">ii", -1, 0)
    body = {"session_timeout_ms": LONG_MS, "rebalance_timeout_ms": LONG_MS, "protocol_type": "consumer"}
    body["protocols"] = [{"name": member.assignor or "range", "metadata": subscription}]
    member.owned, member.told, code = set(), True, errors.REBALANCE_IN_PROGRESS
    outdated = False
    while code in (errors.MEMBER_ID_REQUIRED, errors.REBALANCE_IN_PROGRESS):
        response = await stage.call("JoinGroup", 9, {**member.named(stage), **body}, member.line)
        code = response["error_code"]
        if code in (0, errors.MEMBER_ID_REQUIRED):
            member.id, member.epoch = response["member_id"], response["generation_id"]
            stage.aliases[member.id] = member.who
        if not code:
            ids = {
                stage.aliases.get(row["member_id"]) or row["group_instance_id"]: row["member_id"]
                for row in response["members"]
            }
            readers = [peer for peer in _members(stage, member.group) if peer.who in ids]
            dealt: dict[str, list[Place]] = {each: [] for each in ids}
            for tp in sorted(
                {topic_partition for reader in readers for topic_partition in _places(stage, reader.topics)}
            ):
                dealt[
                    min((reader.who for reader in readers if tp[0] in reader.topics), key=lambda who: len(dealt[who]))
                ].append(tp)
            rows = [
                {"member_id": ids[peer], "assignment": _assignment(stage, partitions)}
                for peer, partitions in dealt.items()
            ]
            agreed = {"protocol_type": "consumer", "protocol_name": response["protocol_name"], "assignments": rows}
            response = await stage.call("SyncGroup", 5, {**member.named(stage), **agreed}, member.line)
            code, member.owned = response["error_code"], _assigned(stage, bytes(response["assignment"]))
            if code == errors.ILLEGAL_GENERATION and member.instance and not outdated:
                # The join of a static member can convert its group to the classic protocol, with a new generation.
                # Clients join again.
                outdated = True
                code = errors.REBALANCE_IN_PROGRESS
    member.error = code


def _heartbeat(stage: Stage, member: Member) -> Body:
    body, owned = member.named(stage), _by_topic(member.owned)
    if not member.told:
        names = [stage.name(topic) for topic in member.topics]
        body |= {
            "subscribed_topic_names": names,
            "subscribed_topic_regex": member.pattern,
            "server_assignor": member.assignor,
        }
    if member.epoch == 0:
        parts = [{"subtopology_id": topic, "source_topics": [stage.name(topic)]} for topic in member.topics]
        body |= {"rebalance_timeout_ms": LONG_MS, "process_id": member.who, "client_tags": []}
        body["topology"] = {"epoch": 0, "subtopologies": parts}
    body["topic_partitions"] = [{**stage.topic(topic), "partitions": partitions} for topic, partitions in owned.items()]
    body["active_tasks"] = [{"subtopology_id": topic, "partitions": partitions} for topic, partitions in owned.items()]
    return {**body, "standby_tasks": [], "warmup_tasks": []}


async def _turn(stage: Stage, member: Member) -> bool:
    """A member does what its client would do next. True if it had nothing to do."""
    if member.kind == "classic":
        if member.joining:
            if (await asyncio.wait([member.joining], timeout=0.01))[0]:
                done, member.joining = member.joining, None
                done.result()
            return False
        code = (await stage.call("Heartbeat", 4, member.named(stage)))["error_code"] if member.told else None
        if code in (None, errors.REBALANCE_IN_PROGRESS):
            member.joining = asyncio.create_task(_join_classic(stage, member))
            member.joining.add_done_callback(
                lambda task: task.cancelled() or task.exception()
            )  # a play may end before it
        else:
            member.error = code
        return code == 0
    response = await stage.call(BEATS[member.kind], 1, _heartbeat(stage, member))
    before = member.epoch, member.owned
    member.error, member.told = response["error_code"], True
    if not member.error:
        member.epoch = response["member_epoch"]
        if response.get("assignment"):
            rows = response["assignment"]["topic_partitions"]
            member.owned = {(stage.plain(row["topic_id"]), index) for row in rows for index in row["partitions"]}
        if response.get("active_tasks") is not None:
            member.owned = {
                (row["subtopology_id"], index) for row in response["active_tasks"] for index in row["partitions"]
            }
        if response.get("status") is not None:
            member.status = sorted(row["status_code"] for row in response["status"])
    return not member.error and before == (member.epoch, member.owned)


async def _assigned_all(stage: Stage, group: str) -> bool:
    """Is there nothing more to wait for? Some groups assign after they have answered."""
    members = _members(stage, group)
    kinds = {member.kind for member in members} - {"classic"}
    if not kinds or any(member.status for member in members):
        return True
    if len(members) > 1 and (await describe_group(stage, group, min(kinds))).get("group_state") in (
        "Assigning",
        "Reconciling",
    ):
        return False
    read = {tp for member in members for tp in member.owned}
    return (
        bool(read)
        if any(member.pattern for member in members)
        else read == _places(stage, [topic for member in members for topic in member.topics])
    )


@step
async def rest(stage: Stage, group: str = "g", seconds: float = 5.0) -> Any:
    """Run all members until nothing changes any more."""
    initial_members = _members(stage, group)
    async for _ in stage.tries(seconds):
        for _ in range(3):
            if quiet := all([await _turn(stage, member) for member in _members(stage, group)]):
                break
        if quiet and await _assigned_all(stage, group):
            break
    members = _members(stage, group)
    for peer in members:
        if peer.joining:
            peer.joining.cancel()
            stage.over = True
    read = sorted(tp for member in members for tp in member.owned)
    result = {
        "rests": quiet,
        "out": {member.who: error_name(member.error) for member in initial_members if member.error},
        "read": sorted(set(read)),
    }
    if all(member.kind != "share" for member in members):
        alike = len({tuple(member.topics) for member in members}) == 1
        result |= {
            "twice": len(read) - len(set(read)),
            "each": alike and sorted(len(member.owned) for member in members),
        }
    return {**result, "status": {member.who: member.status for member in members if member.status}}


async def _delete(stage: Stage, group: str) -> None:
    for member in _members(stage, group):
        await leave(stage, member.who, group, for_good=True)
    await delete_group(stage, group)


async def _hurry(stage: Stage, group: str, kind: str) -> None:
    """The group shall assign without a pause, so that no program waits for it."""
    if kind in NO_GROUP_DELAYS and not any(
        member.group == group and member.kind == kind for member in stage.members.values()
    ):
        await configure(stage, "group", group, NO_GROUP_DELAYS[kind])


def _new_member(
    stage: Stage, who: str, group: str, kind: str, topics: Sequence[str], static: bool, assignor: Any
) -> Member:
    member = stage.members[group, who] = Member(
        who, group, kind, topics, who if static else None, assignor, stage.new_line()
    )
    if kind != "classic":
        member.id = secrets.token_urlsafe(16)
        stage.aliases[member.id] = who
    stage.undo.setdefault(("members", group), lambda: _delete(stage, group))
    return member


@step
async def join(
    stage: Stage,
    who: str = "m1",
    group: str = "g",
    kind: str = "consumer",
    topics: Sequence[str] = ("a",),
    static: bool = False,
    assignor: str | None = None,
) -> Any:
    """A member comes, or changes its subscription. A static one that is there already has died, and comes back."""
    member = stage.members.get((group, who))
    if member and not member.error and (member.kind != kind or kind == "streams"):
        await leave(stage, who, group)
    if member and not member.error and not member.instance:
        member.topics, member.told = topics, False
    else:
        if member and not member.error and not static:
            await leave(stage, who, group, for_good=True)
        await _hurry(stage, group, kind)
        before, member = member, _new_member(stage, who, group, kind, topics, static and kind != "share", assignor)
        if before and not before.error:  # it goes on until it hears that it was replaced
            before.who = stage.aliases[before.id] = f"{who} before {len(stage.members)}"
            stage.members[group, before.who] = before
    result = await rest(stage, group)
    return {"error": error_name(member.error)} if member.error else result


@step
async def subscribe_by_pattern(stage: Stage, pattern: str = "@.*") -> Any:
    """Return the assignment of a new group's only member. In the pattern, "@" stands for the play's prefix."""
    group = f"pattern{len(stage.members)}"
    await _hurry(stage, group, "consumer")
    _new_member(stage, "m", group, "consumer", [], False, None).pattern = pattern.replace("@", stage.prefix)
    return await rest(stage, group, 1)


async def _become_classic(stage: Stage, group: str) -> None:
    """A group in which only classic members are left changes its protocol. Nebula lists it so from its next tick on."""
    if any(member.kind == "classic" for member in _members(stage, group)):
        await stage.pause()


@step
async def leave(stage: Stage, who: str = "m1", group: str = "g", for_good: bool = True) -> Any:
    """A static member of a consumer group may leave for a while only."""
    member = stage.members.get((group, who))
    if member is None or not member.id:
        return None
    body = member.named(stage)
    if member.kind == "classic":
        response = await stage.call("LeaveGroup", 5, {**body, "members": [body]})
    else:
        body["member_epoch"] = -2 if member.instance and not for_good else -1
        response = await stage.call(BEATS[member.kind], 1, body)
    member.error = errors.UNKNOWN_MEMBER_ID
    await _become_classic(stage, group)
    return [error_name(code) for code in codes(response)]


@step
async def remove_member(stage: Stage, who: str = "m1", group: str = "g", static: bool = False) -> Any:
    """Remove a member as an operator does, without its knowledge."""
    member = stage.members.get((group, who))
    row = {"group_instance_id": who} if static else {"member_id": member.id if member and member.id else "nobody"}
    result = await stage.ask("LeaveGroup", 5, {"group_id": stage.name(group), "members": [row]})
    await _become_classic(stage, group)
    return result


def _speaker(stage: Stage, who: str, group: str, epoch: int) -> Body:
    """A member in a request, also one that has left. `epoch` is added to the right one."""
    member = stage.members.get((group, who))
    if member is None or not member.id:
        return {
            "group_id": stage.name(group),
            **({"member_id": who, "generation_id": 1, "member_epoch": 1} if who else {}),
        }
    return {name: value + epoch if isinstance(value, int) else value for name, value in member.named(stage).items()}


@step
async def beat(stage: Stage, who: str = "m1", group: str = "g", kind: str = "classic", epoch: int = 1000) -> Any:
    """One heartbeat that is wrong in some way, or that comes late."""
    call = ("Heartbeat", 4) if kind == "classic" else (BEATS[kind], 1)
    return error_name((await stage.call(*call, _speaker(stage, who, group, epoch)))["error_code"])


@step
async def commit(
    stage: Stage,
    who: str = "",
    group: str = "g",
    topic: str = "a",
    partitions: Sequence[int] = (0,),
    offset: int = 1,
    note: int | None = 0,
    epoch: int = 0,
    inside: str = "",
    added: bool = True,
    v: int = 9,
) -> Any:
    """Commit offsets, as an operator if `who` is empty. `note` is the length of the metadata, and `inside` names a
    transaction's producer."""
    text = None if note is None else "n" * note
    rows = [{"partition_index": index, "committed_offset": offset, "committed_metadata": text} for index in partitions]
    body = {**_speaker(stage, who, group, epoch), "topics": [{**stage.topic(topic), "partitions": rows}]}
    stage.undo.setdefault(("members", group), lambda: _delete(stage, group))
    if not inside:
        return await stage.ask("OffsetCommit", v, body)
    by = await producer(stage, inside)
    body |= by.named()
    first = await stage.ask("AddOffsetsToTxn", 3, body) if by.old and added else None
    return [first, await stage.ask("TxnOffsetCommit", 3 if by.old else 6 if v >= 10 else 5, body)]


@step
async def committed(
    stage: Stage,
    group: str = "g",
    topic: str | None = None,
    who: str = "",
    epoch: int = 0,
    stable: bool = False,
    v: int = 9,
) -> Any:
    rows = None if topic is None else [{**stage.topic(topic), "partition_indexes": [0, 1]}]
    body = {**_speaker(stage, who, group, epoch), "topics": rows}
    return await stage.ask("OffsetFetch", v, {**body, "groups": [body], "require_stable": stable})


@step
async def delete_offsets(stage: Stage, group: str = "g", topic: str = "a", partition: int = 0) -> Any:
    rows = [{"name": stage.name(topic), "partitions": [{"partition_index": partition}]}]
    return await stage.ask("OffsetDelete", 0, {"group_id": stage.name(group), "topics": rows})


@step
async def delete_group(stage: Stage, group: str = "g") -> Any:
    return await stage.ask("DeleteGroups", 3, {"groups_names": [stage.name(group)]})


@step
async def describe_group(stage: Stage, group: str = "g", kind: str = "consumer", older: bool = False) -> Any:
    call, version = DESCRIPTIONS[kind]
    body = dict.fromkeys(("groups", "group_ids"), [stage.name(group)])  # noqa: RUF024
    version -= older and kind in ("classic", "consumer")
    (row,) = (await stage.ask(call, version, body, *OWN_CHOICE))["groups"]
    return {"error": row["error"]} if "error" in row else row


@step
async def list_groups(stage: Stage, states: Sequence[str] = (), kinds: Sequence[str] = (), v: int = 5) -> Any:
    response = await stage.call("ListGroups", v, {"states_filter": list(states), "types_filter": list(kinds)})
    return stage.plain(
        {**response, "groups": [row for row in response["groups"] if row["group_id"].startswith(stage.prefix)]}
    )
