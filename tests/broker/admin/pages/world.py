"""Fake clusters for the console's tests and screenshots, in the types of `console.responses`."""

import json
import math
import time
from functools import cache
from typing import Any

Answer = dict[str, Any]
PLACES = "123456789abcdefghijklmnopqrstuvwxyz"
SHOP = {"audit": 3, "clicks": 24, "emails": 6, "orders": 12, "payments": 6, "sessions": 16, "stock-levels": 8}
GROUPS = {"billing": "orders", "fraud-check": "payments", "mailer": "emails", "search-index": "stock-levels"}
NASTY = "<img src=x onerror=document.title='taken'>"
NODES_DOWN = {"chaos": {"n1": "away"}, "dying": {"n1": "silent"}, "broken": {"n1": "away", "n3": "away"}}
"""Scenes in which nodes are not heard from the beginning."""
UNREAD = {
    "kind": "group", "about": "search-index", "status": "warn", "todo": "Start its consumers.",
    "text":
        "The group search-index is stalled, with no active consumers: lag of 220,400 records, the oldest 3 hours old.",
}  # fmt: skip
OPEN = {
    "transaction": "bills-1", "producer": 7, "state": "Ongoing", "open_s": 41.0, "timeout_s": 60.0,
    "holds_up": ["orders-3"], "groups": ["billing"],
}  # fmt: skip


class World:
    """One cluster. `down` may be changed while a page is open."""

    def __init__(self, scene: str) -> None:
        """`scene`: three, empty, many, dying, broken, chaos."""
        many = scene == "many"
        self.nodes = [f"n{i + 1}" for i in range(5 if many else 3)]
        self.topics = {f"stream-{i:03d}": 25 for i in range(200)} if many else {} if scene == "empty" else dict(SHOP)
        if scene == "chaos":
            self.topics |= {"chaos.count": 1, "chaos.counted": 1}
        self.places = {topic: rank for rank, topic in enumerate(sorted(self.topics))}
        self.groups = (
            {f"reader-{i:02d}": f"stream-{i:03d}" for i in range(60)} if many else dict(GROUPS) if self.topics else {}
        )
        self.is_open = scene == "empty"
        """Clients do not log in."""
        self.began = time.time()
        self.down: dict[str, str] = dict(NODES_DOWN.get(scene, {}))
        self.events: list[Answer] = []
        self.actions: list[tuple[str, Answer]] = []
        self.nasty = False

    # ── partitions ──────────────────────────────────────────────────────────────────────────────────────────────────

    def replicas(self, topic: str, partition: int) -> list[str]:
        """The preferred leader first."""
        first = (self.places[topic] + partition) % len(self.nodes)
        return [self.nodes[(first + i) % len(self.nodes)] for i in range(3)]

    def leader(self, topic: str, partition: int) -> str | None:
        return self._leader(topic, partition, tuple(self.down))

    @cache  # noqa: B019 - a world lives as long as its test
    def _leader(self, topic: str, partition: int, _down: tuple[str, ...]) -> str | None:
        """The first replica that is up, if most of them are."""
        up = [node for node in self.replicas(topic, partition) if node not in self.down]
        return up[0] if len(up) > 1 else None

    def state(self, topic: str, partition: int) -> str:
        if self.leader(topic, partition) is None:
            return "leaderless"
        if any(node in self.down for node in self.replicas(topic, partition)):
            return "silent"
        return "behind" if topic == "clicks" and partition == 7 else "ok"

    @cache  # noqa: B019
    def partitions(self) -> list[tuple[str, int]]:
        return [(topic, index) for topic in sorted(self.topics) for index in range(self.topics[topic])]

    def map(self) -> Answer:
        signs = {"ok": "+", "behind": ".", "silent": "-", "leaderless": "!"}
        topics = {
            topic: {
                "leaders": "".join(
                    PLACES[self.nodes.index(leader_name)] if (leader_name := self.leader(topic, index)) else "!"
                    for index in range(count)
                ),
                "states": "".join(signs[self.state(topic, index)] for index in range(count)),
            }
            for topic, count in sorted(self.topics.items())
        }
        return {"at": time.time(), "last_event": self.place(), "nodes": self.nodes, "topics": topics}

    def raft(self, query: dict[str, str]) -> Answer:
        rows = self._rows(query.get("topic"), query.get("partition"), tuple(self.down))
        links = [
            {
                "from": a,
                "to": b,
                "raft": b not in self.down,
                "gossip": "suspect" if b in self.down else "alive",
                "age_s": 0.4,
            }
            if a not in self.down
            else {"from": a, "to": b, "raft": None, "gossip": None, "age_s": 12.0}
            for a in self.nodes
            for b in self.nodes
            if a != b
        ]
        return {**listed(rows, query, "name"), "last_event": self.place(), "links": links}

    @cache  # noqa: B019
    def _rows(self, topic: str | None, partition: str | None, _down: tuple[str, ...]) -> list[Answer]:
        return [
            self.raft_row(name, index)
            for name, index in self.partitions()
            if (not topic or name == topic) and (partition is None or index == int(partition))
        ]

    def raft_row(self, topic: str, at: int) -> Answer:
        leader, end = self.leader(topic, at), self.end(topic, at)
        replicas = []
        for node in self.replicas(topic, at):
            role = "leader" if node == leader else "follower"
            row = {"role": role, "follows": leader, "term": 5, "end": end, "commit": end}
            if node in self.down:
                silent = {
                    "heard": False,
                    "age_s": 12.1,
                    "match": None,
                    "last": {**row, "end": end - 734, "commit": end - 734},
                }
                replicas.append({"node": node, **dict.fromkeys(row), **silent})
            else:
                behind = 120 if self.state(topic, at) == "behind" and role == "follower" else 0
                progress = {"heard": True, "age_s": 0.4, "match": end - behind, "last": None}
                replicas.append({"node": node, **row, **progress, "end": end - behind})
        leaders = [{"node": leader, "term": 5}] if leader else []
        return {
            "name": f"{topic}-{at}",
            "topic": topic,
            "partition": at,
            "internal": False,
            "group": 7,
            "state": self.state(topic, at),
            "leader": leader,
            "term": 5,
            "commit": end,
            "start": 0,
            "leaders": leaders,
            "replicas": replicas,
            "in_sync": sorted(replica["node"] for replica in replicas if replica["heard"]),
        }

    def end(self, topic: str, partition: int) -> int:
        return 104_000 + 731 * partition + 37 * len(topic)

    # ── the cluster ─────────────────────────────────────────────────────────────────────────────────────────────────

    def place(self) -> str:
        return "~".join(f"{node}.{len(self.events)}" for node in self.nodes)

    def wave(self, middle: float, at: float) -> float:
        """Traffic that looks like traffic."""
        return round(middle * (1 + 0.12 * math.sin(at / 170) + 0.05 * math.sin(at / 23) + 0.02 * math.sin(at * 1.7)), 1)

    def node(self, name: str) -> Answer:
        up, now = name not in self.down, time.time()
        leads = sum(self.leader(*tp) == name for tp in self.partitions())
        index = self.nodes.index(name)
        told = {
            "since": self.began - 86_000,
            "version": "0.1.0",
            "kernel": "C",
            "fast_path": "on",
            "fast_path_disabled": False,
            "kernel_reason": "compiled when Nebula was installed",
            "ready": True,
            "leads": leads,
            "replicas": len(self.partitions()),
            "disk_used": 0.41 + 0.03 * index,
            "disk_free_bytes": 48_000_000_000,
            "disk_full": False,
            "log_bytes": 73_400_320,
            "sync_ms": 3.1 + index,
            "stall_ms": 4.0,
            "long_turns": 0,
            "longest_turn": None,
            "clients": 7 + index,
            "published_per_s": self.wave(leads * 180.0, now),
            "read_per_s": self.wave(leads * 190.0, now),
            "may_stop": not self.down,
        }
        if not up:
            told = dict.fromkeys(told)
        state, advice = self.down.get(name, "up"), None if up else f"Start {name}."
        return {
            "node": name,
            "id": index + 1,
            "state": state,
            "age_s": 0.4 if up else 12.1,
            "todo": advice,
            "drained": False,
            **told,
        }

    def verdict(self) -> Answer:
        lost = [name for name in self.nodes if name in self.down]
        leaderless = sum(self.leader(*tp) is None for tp in self.partitions())
        if leaderless:
            text = (
                f"{leaderless} of {len(self.partitions())} partitions have no leader: "
                f"{' and '.join(lost)} are unreachable."
            )
            return {"status": "bad", "text": text, "todo": f"Start {lost[0]}.", "command": "nebula doctor"}
        if lost:
            text = f"One more failure would stop writes: {lost[0]} is not responding."
            return {
                "status": "warn",
                "text": text,
                "todo": f"Check the process of {lost[0]}. Do not stop another node.",
                "command": "nebula doctor",
            }
        return {
            "status": "ok",
            "text": "Everything works. The cluster can tolerate the failure of any one node.",
            "todo": None,
            "command": "nebula doctor",
        }

    def cluster(self) -> Answer:
        now, busy = time.time(), 13_900.0 if self.topics else 0.0
        nodes = [self.node(name) for name in self.nodes]
        past = [now - 10 * (359 - i) for i in range(360)]
        states = [self.state(*tp) for tp in self.partitions()]
        lately = [
            {
                "ts": now - 5200,
                "text": "billing rebalanced in 0.2 s: member cli-84 joined",
                "kind": "group",
                "node": "n2",
                "events": 2,
            },
            {
                "ts": now - 9100,
                "text": "n3 started, 25 partitions follow again after 1.4 s",
                "kind": "node",
                "node": "n3",
                "events": 31,
            },
        ]
        lately = [
            {
                "ts": now - 12,
                "text": f"{name} lost, partitions moved to the others in 24 ms",
                "kind": "node",
                "node": name,
                "events": 9,
            }
            for name in self.down
        ] + (lately if self.topics else [])
        return {
            "cluster": "6f1c1f6a3c5d4be2",
            "seen_from": "n2",
            "at": now,
            "last_event": self.place(),
            "version": "0.1.0",
            "verdict": self.verdict(),
            "lost": [],
            "troubles": [UNREAD] if self.down and "search-index" in self.groups else [],
            "nodes": nodes,
            "partitions": {
                "total": len(states),
                "leaderless": states.count("leaderless"),
                "behind": states.count("behind") + states.count("silent"),
                "moving": 0,
            },
            "rates": {
                "published_per_s": self.wave(busy, now),
                "published_bytes_per_s": 100 * self.wave(busy, now),
                "read_per_s": self.wave(busy * 1.04, now),
                "read_bytes_per_s": 104 * self.wave(busy, now),
                "ack_ms": self.wave(11.2, now) if busy else None,
            },
            "history": {
                "step_s": 10,
                "published_per_s": [self.wave(busy, time_s) for time_s in past],
                "read_per_s": [
                    None if 90 < i < 110 else self.wave(busy * 1.04, time_s + 40) for i, time_s in enumerate(past)
                ],
                "ack_ms": [self.wave(11.2, time_s * 3) if busy else None for time_s in past],
            },
            "groups_incomplete": None,
            "worst_lag": {"group": next(iter(self.groups)), "records": 1441, "seconds": 75.0} if self.groups else None,
            "lately": lately,
            "console": {
                "writes": True,
                "values": True,
                "chaos": "chaos.count" in self.topics,
                "user": None,
                "open": self.is_open,
            },
        }

    def nodes_page(self) -> Answer:
        rows = [
            {
                **self.node(name),
                "address": f"127.0.0.1:500{i + 1}",
                "client_addresses": [f"127.0.0.1:700{i + 1}"],
                "python": "3.11.9",
                "started": self.began - 86_000,
                "memory_bytes": None if name in self.down else 98_000_000,
                "partitions": 24,
                "leaving": 12 if name == "n3" else 0,
                "settings": {"port": f"500{i + 1}", "partitions": "6"},
            }
            for i, name in enumerate(self.nodes)
        ]
        return {
            "at": time.time(),
            "nodes": rows,
            "differ": [{"setting": "partitions", "values": {"n1": "3", "n2": "6", "n3": "6"}}],
        }

    def timeline(self) -> Answer:
        """A fail-over in three steps."""
        steps = {
            0.0: "Last contact with n1",
            1.1: "The first election begins",
            1.4: "All 8 partitions have a leader: n2 4, n3 4",
        }
        rows = [{"ts": self.began + after, "text": text} for after, text in steps.items()]
        return {"at": time.time(), "text": "n1 lost, 8 partitions moved to n2, n3 in 24 ms", "steps": rows}

    def chaos(self) -> Answer:
        """A link that is cut."""
        row = {"do": "cut", "node": "n2", "other": "n3", "until": self.began + 3600, "text": "n2 cannot reach n3"}
        return {
            "at": time.time(),
            "deeds": ["kill", "freeze", "thaw", "start", "cut", "slow", "fill", "reconnect", "heal"],
            "mishaps": [row],
        }

    def stop(self, nodes: list[str]) -> Answer:
        gone = {*nodes, *self.down}
        lost = [
            f"{topic}-{index}"
            for topic, index in self.partitions()
            if sum(host in gone for host in self.replicas(topic, index)) > 1
        ]
        text = f"No: {len(lost)} partitions would lose quorum." if lost else "Yes: every partition keeps its quorum."
        first = f"Start {next(iter(self.down))}." if lost and self.down else None
        return {"nodes": nodes, "ok": not lost, "text": text, "first": first, "partitions": lost[:100]}

    # ── topics and groups ───────────────────────────────────────────────────────────────────────────────────────────

    def topic_row(self, name: str) -> Answer:
        count = self.topics[name]
        states = {self.state(name, index) for index in range(count)}
        readers = [group for group, topic in self.groups.items() if topic == name]
        return {
            "topic": name,
            "partitions": count,
            "replicas": 3,
            "internal": False,
            "state": next((state for state in ("leaderless", "silent", "behind") if state in states), "ok"),
            "records": sum(self.end(name, index) for index in range(count)),
            "bytes": 21_400_000 * count,
            "published_per_s": self.wave(180.0 * count, time.time()),
            "published_bytes_per_s": 18_000.0 * count,
            "read_per_s": 180.0 * count if readers else 0.0,
            "last_record": time.time() - 0.1,
            "groups": len(readers),
            "lag": 1441 if readers else None,
        }

    def topic(self, name: str) -> Answer:
        row = self.topic_row(name)
        partitions = [
            {
                "partition": index,
                "state": self.state(name, index),
                "leader": self.leader(name, index),
                "replicas": self.replicas(name, index),
                "start": 0,
                "end": self.end(name, index),
                "records": self.end(name, index),
                "bytes": 21_400_000,
                "published_per_s": 180.0,
            }
            for index in range(self.topics[name])
        ]
        configs = [
            {
                "name": "cleanup.policy",
                "value": "delete",
                "means": "",
                "set": False,
                "about": "delete drops old records; compact keeps the newest of each key.",
            },
            {
                "name": "max.message.bytes",
                "value": "1048588",
                "means": "",
                "set": False,
                "about": "The largest batch that is taken.",
            },
            {
                "name": "retention.ms",
                "value": "86400000",
                "means": "1 day",
                "set": True,
                "about": "How long records are kept.",
            },
        ]
        groups = [
            {"group": group, "lag": 1441, "seconds": 75.0} for group, topic in self.groups.items() if topic == name
        ]
        return {
            "at": time.time(),
            "topic": name,
            "id": "0e4c9a0b2f6b4c0f9d5e1f2a3b4c5d6e",
            "internal": False,
            "replicas": 3,
            "state": row["state"],
            "partitions": partitions,
            "groups": groups,
            "groups_incomplete": None,
            "configs": configs,
            "id_window": None,
            "may_publish": True,
            "has_schedules": name == "orders",
        }

    def group_row(self, name: str) -> Answer:
        index = list(self.groups).index(name)
        lag = [1441, 0, 12, 220_400][index % 4]
        trouble = "cli-84 has sent no heartbeat for 31 s, and its session expires in 14 s" if index == 0 else None
        return {
            "group": name,
            "protocol": "consumer" if index == 1 else "classic",
            "generation": 12,
            "state": "Empty" if index % 4 == 3 else "Stable",
            "members": 0 if index % 4 == 3 else 2,
            "partitions": self.topics[self.groups[name]],
            "topics": [self.groups[name]],
            "coordinator": "n2",
            "lag": lag,
            "seconds": lag / 19 if lag else 0.0,
            "trend": ["falling", "steady", "steady", "rising"][index % 4],
            "caught_up_in_s": 240.0 if index % 4 == 0 else None,
            "trouble": trouble,
            "held_up": False,
            "topics_incomplete": None,
            "dead_letters": 0,
            "paused": False,
        }

    def group(self, name: str) -> Answer:
        row, topic = self.group_row(name), self.groups[name]
        count, now = self.topics[topic], time.time()
        half = list(range(count // 2))
        members = [
            {
                "member": "cli-03-9a2e",
                "client": "cli-03",
                "host": "10.0.0.7",
                "instance": None,
                "reads": [{"topic": topic, "partitions": half}],
                "lag": 44,
                "heard_s": 1.0,
                "connected": True,
                "given_up_in_s": 44.0,
                "joining": False,
                "epoch": None if row["protocol"] == "classic" else 12,
            },
            {
                "member": "cli-84-1f0c",
                "client": "cli-84",
                "host": "10.0.0.8",
                "instance": None,
                "reads": [{"topic": topic, "partitions": list(range(count // 2, count))}],
                "lag": 1397,
                "heard_s": 31.0,
                "connected": False,
                "given_up_in_s": 14.0,
                "joining": False,
                "epoch": None if row["protocol"] == "classic" else 11,
            },
        ]
        partitions = [
            {
                "topic": topic,
                "partition": index,
                "committed": self.end(topic, index) - 7 * index,
                "end": self.end(topic, index),
                "lag": 7 * index,
                "seconds": index * 1.1,
                "member": members[index >= count // 2]["member"] if row["members"] else None,
            }
            for index in range(count)
        ]
        rebalances = [
            {
                "at": now - 340,
                "seconds": 0.2,
                "cause": "silent",
                "notes": [],
                "text": "member cli-e8 sent no heartbeat for 45.0 s",
                "members": 3,
                "members_after": 2,
            },
            {
                "at": now - 420,
                "seconds": 36.4,
                "cause": "joined",
                "notes": [],
                "text": "member cli-03 joined; waited for cli-e8",
                "members": 2,
                "members_after": 3,
            },
            {
                "at": now - 421,
                "seconds": None,
                "cause": "joined",
                "notes": [],
                "text": "member cli-84 joined",
                "members": 1,
                "members_after": None,
            },
        ]
        history = {"step_s": 10, "lag": [max(0, round(4200 - 8 * i + 90 * math.sin(i / 9))) for i in range(360)]}
        return {
            **{
                key: row[key]
                for key in (
                    "group",
                    "protocol",
                    "state",
                    "coordinator",
                    "lag",
                    "seconds",
                    "trend",
                    "caught_up_in_s",
                    "trouble",
                    "held_up",
                    "topics_incomplete",
                )
            },
            "at": now,
            "generation": 12,
            "topics": [topic],
            "configs": [],
            "queue": None,
            "failures": {
                "dead_letters": 0,
                "waiting_retries": None,
                "topics": [],
                "errors": [],
                "errors_incomplete": None,
                "retry_errors": [],
                "retry_errors_incomplete": None,
                "uncounted": 0,
            },
            "restrictions": None,
            "waiting": None,
            "current": False,
            "waits_for": [],
            "waits_s": None,
            "members": members if row["members"] else [],
            "partitions": partitions,
            "rebalances": rebalances,
            "history": history,
        }

    # ── records ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def record(self, topic: str, number: int) -> Answer:
        """The `number`-th newest."""
        partition = number % self.topics[topic]
        order = {
            "order": 38_600 - number,
            "status": ["paid", "sent", "failed"][number % 3],
            "total": round(12.5 + number * 1.37, 2),
            "customer": {"id": 811 + number * 7 % 90, "country": ["DE", "FR", "PL", "SE"][number % 4]},
            "items": [{"sku": f"A-{100 + number}", "count": 1 + number % 3}],
        }
        value = {"kind": "json", "text": json.dumps(order), "cut": False}
        if number % 11 == 5:
            value = {"kind": "text", "text": NASTY, "cut": False}
        if number % 11 == 7:
            value = {"kind": "hex", "text": "0a0b6e6562756c61ff0012083d", "cut": False}
        size = len(str(value["text"])) // (2 if value["kind"] == "hex" else 1)
        key = f"k{38_600 - number}"
        timestamp = int(time.time() * 1000) - 370 * number
        return {
            "topic": topic,
            "partition": partition,
            "offset": self.end(topic, partition) - 1 - number // self.topics[topic],
            "ts": timestamp / 1000,
            "timestamp": timestamp,
            "key": {"kind": "text", "text": key, "bytes": len(key), "cut": False},
            "value": None if number % 11 == 9 else {**value, "bytes": size},
            "transaction": None,
            "headers": [
                {"name": "trace", "value": {"kind": "text", "text": f"4bf92f{number:04x}", "bytes": 10, "cut": False}}
            ],
        }

    def records(self, query: dict[str, str]) -> list[Answer]:
        """The lines of a search."""
        if query["topic"] == "chaos.count":
            figures = {"acknowledged": 4711, "lost": 0, "doubled": 0, "silence_ms": 212}
            text = {"kind": "json", "text": json.dumps(figures), "bytes": 60, "cut": False}
            return [{"record": {**self.record("chaos.count", 0), "value": text}}]
        limit, lines = int(query.get("limit", 100)), list[Answer]()
        for number in range(400):
            record = self.record(query["topic"], number)
            source = json.dumps(record["value"]["text"]) if record["value"] else ""
            search_text = query.get("value", "").partition("=")[2] or query.get("value", "")
            if search_text in source and query.get("key", "") in record["key"]["text"] and len(lines) < limit:
                lines.append({"record": record})
        reason = "limit" if len(lines) == limit else "end"
        searched = {
            "records": 1_200_000,
            "bytes": 212_000_000,
            "of_records": 8_000_000,
            "found": len(lines),
            "has_deleted": False,
            "done": True,
            "why": reason,
        }
        return [*lines, {"searched": searched}]


def reader(user: str | None, is_open: bool) -> Answer:
    """Return the response of /api/me."""
    rights = {"writes": True, "values": True, "chaos": False, "user": user, "open": is_open}
    return {
        **rights,
        "addresses": ["10.0.0.1:7001", "10.0.0.2:7001"],
        "tls": not is_open,
        "sees_topics": True,
        "sees_groups": True,
    }


def listed(rows: list[Answer], query: dict[str, str], name: str) -> Answer:
    """Rows as a list's parameters ask."""
    rule_row = [row for row in rows if query.get("q", "") in row[name]]
    by = query.get("sort", "")
    if by:
        known = [row for row in rule_row if row[by.lstrip("-")] is not None]
        known.sort(key=lambda row: row[by.lstrip("-")], reverse=by.startswith("-"))
        rule_row = known + [row for row in rule_row if row[by.lstrip("-")] is None]
    page, size = int(query.get("page", 1)), int(query.get("rows", 30))
    return {
        "at": time.time(),
        "total": len(rows),
        "found": len(rule_row),
        "page": page,
        "rows": rule_row[(page - 1) * size : page * size],
    }
