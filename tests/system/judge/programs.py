"""The programs of the differential tests, and their generation from a seed.

A program is written as Python calls, one step a line. Its steps come from a few themes, so that they meet:
each theme knows what its users do, not where faults are. Any step may come several times in a row.
"""

import ast
import inspect
from collections.abc import Callable, Iterator
from functools import cache
from random import Random
from typing import Any, NamedTuple

from tests.system.judge import clients, groups, queues, records  # noqa: F401  # importing them fills STEPS
from tests.system.judge.stage import STEPS


class Step(NamedTuple):
    """A call of one of `STEPS`."""

    name: str
    arguments: dict[str, Any]

    def __str__(self) -> str:
        return f"{self.name}({', '.join(f'{name}={value!r}' for name, value in self.arguments.items())})"

    def get(self, name: str) -> Any:
        """An argument, or its default."""
        return self.arguments.get(name, _defaults(self.name).get(name))


Program = list[Step]


@cache
def _defaults(name: str) -> dict[str, Any]:
    defaults = {parameter.name: parameter.default for parameter in inspect.signature(STEPS[name]).parameters.values()}
    return {name: list(value) if isinstance(value, tuple) else value for name, value in defaults.items()}


def _step(name: str, /, **arguments: Any) -> Step:
    return Step(name, {key: value for key, value in arguments.items() if value != _defaults(name)[key]})


def written(program: Program) -> str:
    return "".join(f"{step}\n" for step in program)


def parsed(text: str) -> Program:
    """:raises ValueError: a line is no call of a step with plain values."""
    program = []
    try:
        for line in ast.parse(text).body:
            match line:
                case ast.Expr(ast.Call(ast.Name(name), [], given)) if name in STEPS:
                    program.append(
                        Step(name, {str(argument.arg): ast.literal_eval(argument.value) for argument in given})
                    )
                    inspect.signature(STEPS[name]).bind(None, **program[-1].arguments)
                case _:
                    raise ValueError(f"line {line.lineno} is no step: {ast.unparse(line)}")
    except (SyntaxError, TypeError) as wrong:
        raise ValueError(f"no program: {wrong}") from wrong
    return program


def alone(program: Program) -> bool:
    """Does it change what all programs share?"""
    return any(
        not step.get("check") and (step.name == "set_feature" or step.get("kind") == "cluster") for step in program
    )


def restarts(program: Program) -> bool:
    return any(step.name == "restart" for step in program)


def simpler(program: Program) -> Iterator[Program]:
    """Programs like this one, each with one argument left out or made smaller."""
    for index, (name, arguments) in enumerate(program):
        for key, value in arguments.items():
            others = {argument: arguments[argument] for argument in arguments if argument != key}
            smaller: list[Any] = []
            if isinstance(value, dict) and len(value) > 1:
                smaller = [{each: value[each] for each in value if each != gone} for gone in value]
            elif isinstance(value, list) and len(value) > 1 and key not in ("only", "cursor"):
                smaller = [value[:gone] + value[gone + 1 :] for gone in range(len(value))]
            for args in (others, *({**arguments, key: each} for each in smaller)):
                yield [*program[:index], Step(name, args), *program[index + 1 :]]


NUMBERS = (
    "-2",
    "-1",
    "0",
    "1",
    "2",
    "3",
    "100",
    "1000",
    "3000",
    "60000",
    "1048576",
    "2147483647",
    "9223372036854775807",
)
ODD = ("", " 5 ", "many", "1.5", "9223372036854775808", None)
TRUTHS = ("true", "false", "TRUE", "yes")
TOPIC_CONFIGS = {
    "cleanup.policy": ("compact", "delete", "compact,delete", "delete, compact", "delete,delete", "", "keep"),
    "compression.type": ("producer", "uncompressed", "gzip", "snappy", "lz4", "zstd", "none"),
    "message.timestamp.type": ("CreateTime", "LogAppendTime", "createtime"),
    "min.cleanable.dirty.ratio": ("0", "0.5", "1", "1.1", "-0.1", "1e-3"),
    "leader.replication.throttled.replicas": ("*", "0:1", "0:1,1:1", "0", ""),
    **dict.fromkeys(("preallocate", "remote.log.copy.disable", "unclean.leader.election.enable"), TRUTHS[1:]),
    **dict.fromkeys((
        "compression.gzip.level", "compression.lz4.level", "compression.zstd.level", "delete.retention.ms",
        "file.delete.delay.ms",
        "flush.messages", "flush.ms", "index.interval.bytes", "local.retention.bytes", "local.retention.ms",
        "max.compaction.lag.ms",
        "min.compaction.lag.ms", "retention.bytes", "retention.ms", "segment.bytes", "segment.jitter.ms", "segment.ms",
        "no.such.config",
    ), NUMBERS),
}  # fmt: skip
PUBLISH_CONFIGS = {
    **dict.fromkeys(
        ("max.message.bytes", "message.timestamp.after.max.ms", "message.timestamp.before.max.ms",
         "min.insync.replicas"), NUMBERS
    ),
    # Kafka applies this limit to its own markers.
    # With a small one, a pause of its process leaves a transaction hanging.
    "message.timestamp.before.max.ms": tuple("30000" if 0 <= int(number) < 30_000 else number for number in NUMBERS),
    **{name: TOPIC_CONFIGS[name] for name in ("cleanup.policy", "compression.type", "message.timestamp.type")},
}  # fmt: skip
"""Those that decide what becomes of a publish."""
CLUSTER_CONFIGS = {
    "min.insync.replicas": ("1", "2", "3"), "message.max.bytes": ("1000", "100000"),
    "compression.type": ("gzip", "producer"),
    "log.message.timestamp.type": ("LogAppendTime",), "log.cleanup.policy": ("compact",),
    "log.retention.ms": ("-1", "many"),
}  # fmt: skip
QUEUE_CONFIGS = {
    "share.delivery.count.limit": ("2", "3", "4", "10"),
    "share.isolation.level": ("read_committed", "read_uncommitted"),
    "share.renew.acknowledge.enable": ("true", "false"), "share.partition.max.record.locks": ("100",),
}  # fmt: skip
GROUP_CONFIGS = {
    "share.auto.offset.reset": ("earliest", "latest", "none", "by_duration:PT1H", "by_duration:-PT1H", "by_duration:",
        "EARLIEST"),
    "share.isolation.level": ("read_committed", "READ_COMMITTED", "all"), "share.renew.acknowledge.enable": TRUTHS,
    **{f"{kind}.{name}.ms": NUMBERS for kind in groups.BEATS for name in ("session.timeout", "heartbeat.interval",
        "assignment.interval")},
    **dict.fromkeys((
        "share.delivery.count.limit", "share.partition.max.record.locks", "share.record.lock.duration.ms",
        "no.such.config", "streams.num.standby.replicas", "streams.initial.rebalance.delay.ms",
    ), NUMBERS),
}  # fmt: skip
FEATURES = (
    "group.version", "share.version", "streams.version", "transaction.version", "kraft.version",
    "eligible.leader.replicas.version", "no.such.version",
)  # fmt: skip
KINDS = ("classic", "consumer", "share", "streams")
TIMES = (0, 1, 3, 1000, -1000, -86_400_000, 7_200_000)


class Author:
    """Draws the steps of one program. Each theme is a method that yields some."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.oddness = self.random.choice((0.3, 1, 1, 2))
        """Some programs do little that is unusual, and so get far."""
        self.kinds = self.one(
            ["classic"], ["consumer"], ["classic", "consumer"], ["classic", "consumer"], ["streams"], ["share"]
        )
        self.client = self.one(*clients.CLIENTS)

    def one(self, *choices: Any) -> Any:
        return self.random.choice(choices)

    def mostly(self, usual: Any, *others: Any, odds: float = 0.15) -> Any:
        return self.one(*others) if self.random.random() < odds * self.oddness else usual

    def some(self, *choices: Any, most: int = 2) -> list[Any]:
        return self.random.sample(choices, self.random.randint(1, most))

    def version(self, low: int, high: int) -> int:
        return int(self.mostly(high, *range(low, high + 1), odds=0.4))

    def topic(self) -> str:
        return str(self.mostly("a", "b"))

    def any_topic(self) -> str:
        return str(self.mostly(self.one("a", "b"), "a.b", "a_b", "a b", "", ".", "..", "the longest", "too long"))

    def place(self) -> dict[str, Any]:
        return {"topic": self.topic(), "partition": self.mostly(0, 1, 1, 1, 7, -1)}

    def configs(self, table: Any, odds: float = 0.08) -> dict[str, Any]:
        return {
            name: self.mostly(self.one(*table[name]), *ODD, odds=odds)
            for name in self.some(*table, most=self.one(1, 1, 2))
        }

    def pattern(self) -> str:
        body = self.one(
            ".*", "a", "[ab]", "(a|b)", "[^a]", r"\w+", "a.*", "x?.", "(?i:A)", "[a-y]{1,2}", r"\Qa\E", "(", r"a\b"
        )
        return f"{self.one('', '', '^', chr(92) + 'A')}@{body}{self.one('', '', '$', chr(92) + 'z')}"

    def publish(self, **overrides: Any) -> Step:
        drawn = {
            "count": self.one(1, 1, 2, 3, 8),
            "keys": self.mostly(True, False),
            "size": self.mostly(0, 100, 2000),
            "time": self.mostly(0, *TIMES, odds=0.3),
            "codec": self.mostly(0, 1, 2, 3, 4),
            "v": self.mostly(12, *range(3, 14), odds=0.4),
        }
        return _step("publish", **self.place() | drawn | overrides)

    def look(self) -> Step:
        committed = self.one(False, True)
        return self.one(
            _step("read", **self.place(), committed=committed, v=self.mostly(12, *range(4, 19), odds=0.4)),
            _step(
                "read",
                **self.place(),
                committed=committed,
                offset=self.one(1, 2, 3, 5, 100, -1),
                most=self.mostly(1 << 20, 1),
            ),
            _step(
                "find_offset",
                **self.place(),
                committed=committed,
                mark=self.one(-1, -1, -2, -3, -4, -5),
                v=self.version(1, 11),
            ),
            _step("find_offset", **self.place(), committed=committed, time=self.one(*TIMES)),
        )

    def operating(self) -> Iterator[Step]:
        topic, check = self.any_topic(), self.mostly(False, True)
        configs = self.configs(self.one(TOPIC_CONFIGS, PUBLISH_CONFIGS))
        placed = self.mostly([], [0], [0, 1], [1], [0, 0], odds=0.1)
        counts = {"partitions": self.mostly(1, 2, -1, 0, -2), "replicas": self.mostly(1, -1, 0, 2)}
        counts = self.mostly({"partitions": -1, "replicas": -1}, counts) if placed else counts
        operation = self.mostly("set", "delete", "replace", "append", "subtract", odds=0.35)
        yield self.one(
            _step("create", topic=topic, **counts, placed=placed, check=check, v=self.version(2, 7)),
            _step("create", topic="b", configs=configs, check=check),
            _step("configure", name=self.topic(), configs=configs, how=operation, check=check),
            _step("configure", name=self.topic(), configs=configs, how=operation),
            _step(
                "describe_configs",
                name=self.mostly("a", topic),
                keys=self.one(None, [], list(configs)),
                v=self.version(1, 4),
            ),
            _step("delete", topic=topic, by_id=self.mostly(False, True), v=self.version(1, 6)),
            _step("grow", topic=self.mostly("a", topic), to=self.one(0, 1, 2, 3), check=check, v=self.version(0, 3)),
            _step(
                "metadata",
                topics=[topic, *self.mostly([], ["a"])],
                create=self.mostly(False, True),
                v=self.version(1, 13),
            ),
            self.one(
                _step(
                    "describe_topics",
                    topics=["a", topic],
                    most=self.one(1, 2, 2000),
                    cursor=self.mostly(None, ["a", 1], ["b", 0]),
                ),
                _step("describe_disks", topic=self.topic(), partitions=self.some(0, 1, 7), v=self.version(1, 5)),
                _step("find_coordinator", key=self.mostly("g", ""), kind=self.one(0, 1), v=self.version(1, 6)),
                _step("elect", **self.place(), kind=self.mostly(0, 1)),
                _step("reassign", **self.place(), to=self.one([1], None, [], [1, 1], [9])),
            ),
            self.publish(),
        )

    def configuring(self) -> Iterator[Step]:
        configs, kinds = (
            self.configs(GROUP_CONFIGS),
            self.mostly(self.some("user", "client-id"), ["group"], ["user", "ip"]),
        )
        key = self.mostly(
            "producer_byte_rate", "request_percentage", "controller_mutation_rate", "connection_creation_rate", "speed"
        )
        yield self.one(
            *[
                _step(
                    "configure",
                    kind="group",
                    name="c",
                    configs=configs,
                    how=self.mostly("set", "delete", "replace", "append"),
                )
            ]
            * 4,
            _step("describe_configs", kind="group", name="c", keys=self.one(None, [], list(configs))),
            _step("set_quota", kinds=kinds, key=key, value=self.one(1e6, 1e6, None, 0, -1, 0.5)),
            _step("describe_quotas", kinds=kinds, strict=self.one(False, True)),
            _step(
                "set_feature",
                name=self.one(*FEATURES),
                level=self.one(0, 1, 1, 2, 9),
                down=self.one(False, True),
                check=True,
            ),
        )

    def publishing(self) -> Iterator[Step]:
        who, mistake = (
            self.mostly("i1", "i2"),
            self.mostly("", "again", "gap", "behind", "epoch before", "epoch after", odds=0.3),
        )
        yield self.one(
            self.publish(acks=self.mostly(-1, 1, 2)),
            self.publish(),
            self.publish(who=who, slip=mistake),
            self.publish(who=who, slip=mistake),
            self.look(),
            self.look(),
            self.look(),
            self.one(
                _step("delete_records", **self.place(), before=self.one(-1, 0, 1, 2, 3, 100, -2), v=self.version(0, 2)),
                _step("describe_producers", **self.place()),
                _step("configure", configs=self.configs(PUBLISH_CONFIGS)),
                _step("init", who=who, again=True, v=self.version(0, 5)),
            ),
        )

    def transacting(self) -> Iterator[Step]:
        who, old = self.mostly("x1", "x2", "y1", odds=0.25), self.one(False, True)
        mistake = self.mostly("", "again", "gap", "epoch before", "epoch after", "not added", "outside")
        commits = [self.one(True, False) for _ in range(self.mostly(1, 2, 3, odds=0.3))]
        end = _step(
            "end", who=who, commits=commits, lost=self.mostly(False, True), epoch=self.mostly(0, -1, 1, odds=0.05)
        )
        states = self.mostly([], ["Ongoing"], ["Empty", "CompleteCommit"], ["Open"], odds=0.4)
        rare = self.one(
            _step("describe_transactions", ids=self.some("x", "y")),
            _step("describe_transactions"),
            _step("describe_producers"),
            _step(
                "list_transactions",
                states=states,
                pattern=self.mostly("@.*", self.pattern()),
                longer=self.mostly(-1, 3_600_000),
            ),
            _step("add", who=who, topics=self.mostly(["a"], ["a", "b"], ["__consumer_offsets"]), v=self.version(0, 3)),
            _step("committed", stable=self.one(False, True), topic=self.one(None, "a")),
        )
        yield from self.one(
            [self.publish(who=who, slip=mistake)],
            [self.publish(who=who), end],
            [self.publish(who=who), end],
            [end],
            [self.look()],
            [
                _step(
                    "init",
                    who=who,
                    old=old,
                    again=self.mostly(False, True, odds=0.3),
                    timeout=self.mostly(records.LONG_MS, 0, 1 << 30),
                )
            ],
            [self.commit(inside=who, added=self.mostly(True, False))],
            [rare],
            [rare],
            self.mostly([self.look()], [_step("time_out", who=who, old=old)], odds=0.03),
        )

    def commit(self, **overrides: Any) -> Step:
        drawn = {
            "topic": self.topic(),
            "partitions": self.mostly([0], [1], [0, 1], [0, 7], odds=0.4),
            "offset": self.mostly(1, 0, 5, -1, -5),
            "note": self.mostly(0, None, 3, 4096, 4097),
            "v": self.mostly(9, *range(2, 11), odds=0.3),
        }
        return _step("commit", **drawn | overrides)

    def grouping(self) -> Iterator[Step]:
        who, kind = self.one("m1", "m1", "m2", "m3"), self.mostly(self.one(*self.kinds), *KINDS, odds=0.05)
        assignor = self.mostly(None, "range", "uniform", "sticky") if kind in ("classic", "consumer") else None
        subscribed = ["a"] if kind == "streams" else self.mostly(["a"], ["b"], ["a", "b"], odds=0.3)
        static = kind in ("classic", "consumer") and self.mostly(False, True, odds=0.25)
        join = _step("join", who=who, kind=kind, topics=subscribed, static=static, assignor=assignor)
        epoch = self.mostly(0, 1000, odds=0.1)
        yield from self.one(
            [join],
            [join],
            [join],
            [_step("leave", who=who, for_good=self.mostly(True, False, odds=0.3)), *self.one([], [_step("rest")])],
            [self.commit(who=who, epoch=epoch)],
            [self.commit(who=self.one("", who), inside=self.mostly("", "x1"))],
            [
                _step(
                    "committed",
                    topic=self.one(None, self.topic()),
                    who=self.mostly("", who),
                    epoch=epoch,
                    v=self.version(2, 10),
                )
            ],
            [_step("describe_group", kind=self.mostly(kind, *KINDS), older=self.mostly(False, True))],
            [
                self.one(
                    _step(
                        "list_groups",
                        states=self.mostly([], ["stable"], ["Empty"]),
                        kinds=self.mostly([], [kind]),
                        v=self.version(0, 5),
                    ),
                    _step("delete_group"),
                    _step("delete_offsets", **self.place()),
                    _step("beat", who=who, kind=kind),
                    _step("rest"),
                    _step("remove_member", who=who, static=self.one(False, True)),
                    _step("subscribe_by_pattern", pattern=self.pattern()),
                )
            ],
        )

    def queueing(self) -> Iterator[Step]:
        who, hows = self.mostly("w1", "w2", odds=0.3), ("accept", "release", "release", "reject")
        take = {"who": who, "most": self.mostly(500, 1, 2, 5, odds=0.4), "strict": self.mostly(False, True, odds=0.3)}
        yield from self.one(
            [self.publish(topic="a", partition=0)],
            [_step("take", **take)],
            [_step("take", **take, then=self.one(*hows))],
            [_step("take", **take, then=self.one(*hows, "die", "close"))],
            [
                _step(
                    "answer",
                    who=who,
                    hows=self.some(*hows, "renew", "gap"),
                    only=self.mostly(None, [0, 1], [1, 3], odds=0.4),
                )
            ],
            self.one(
                [_step("describe_queue", v=self.version(0, 1))],
                [_step("describe_group", group="q", kind="share")],
                [_step("delete_records", before=self.one(-1, 1, 2))],
                self.mostly([], [_step("forget", most=take["most"])]),
                [
                    _step("leave", who=who, group="q"),
                    self.one(
                        _step("reset_queue", **self.place(), offset=self.one(0, 1, 2, 100)),
                        _step("delete_group", group="q"),
                        _step("delete_queue_offsets", topic=self.topic()),
                    ),
                ],
            ),
        )

    def using_clients(self) -> Iterator[Step]:
        by = {"client": self.client, "topic": "a"}
        ends = [
            self.one("commit", "commit", "abort", self.mostly("abort", "drop", "lose", odds=0.5))
            for _ in range(self.one(1, 2, 4))
        ]
        drawn = {"count": self.one(1, 3), "keys": self.mostly(True, False), "size": self.mostly(0, 2000)}
        yield self.one(
            _step(
                "client_create",
                client=self.client,
                topic=self.any_topic(),
                configs=self.mostly({}, self.configs(PUBLISH_CONFIGS, 0)),
            ),
            _step(
                "client_publish",
                **by,
                **drawn,
                codec=self.mostly("none", "gzip", "lz4", "zstd"),
                idempotent=self.one(False, True),
            ),
            _step("client_transact", **by, ends=ends),
            _step("client_read", **by, committed=self.one(False, True)),
            _step("client_consume", **by, protocol=self.one("classic", "consumer"), commit=self.mostly(True, False)),
            self.look(),
        )

    def working(self) -> Program:
        """A real client works on a queue, behind records of all kinds.
        Or it aborts one transaction after the other in a hurry."""
        if self.random.random() < 0.2:
            client = self.one("java", "franz-go", "nebula")  # the others then fail by chance, also with Kafka
            twice = _step("end_twice", commits=[self.one(True, False), self.one(False, False, True)])
            hurried = _step("client_transact", client=client, ends=["commit", "drop", "drop"] * 4)
            return [_step("create"), twice, _step("read"), hurried]
        steps = [_step("create")]
        for _ in range(self.random.randint(1, 4)):
            plain, inside = self.publish(topic="a", partition=0), self.publish(topic="a", partition=0, who="x1")
            steps += self.one([plain], [plain], [inside, _step("end", commits=[self.one(True, False)])])
        for _ in range(self.one(1, 2)):
            plan = {"hows": self.some("accept", "release", "reject", "renew", most=3), "fails": self.one(1, 2, 9)}
            group = {"limit": self.one(2, 3, 5), "renewals": self.one(True, False), "committed": self.one(False, True)}
            steps.append(_step("client_work", client=self.one(*clients.WORKERS), **plan, **group))
        return steps

    def restarting(self) -> Program:
        """Return a program in which the broker crashes. The program then inspects all its state, and continues."""
        steps = self.program(most=30)
        position = self.random.randint(len(steps) // 2, len(steps))
        observations = parsed(
            "read(); read(committed=True); describe_configs(); describe_producers(); "
            "describe_transactions(ids=['x', 'y']);"
            f"committed(); list_groups(); describe_group(kind={self.kinds[-1]!r}); rest(); describe_queue()"
        )
        # Kafka writes only once a minute where a log starts: what was deleted since then comes back.
        before = [step for step in steps[:position] if step.name != "delete_records"]
        return steps if alone(steps) else [*before, _step("restart"), *observations, *steps[position:]]

    def program(self, most: int = 20) -> Program:
        weights: dict[Callable[[], Iterator[Step]], int] = {
            self.operating: 4,
            self.configuring: 2,
            self.publishing: 4,
            self.transacting: 5,
            self.grouping: 6,
            self.queueing: 4,
            self.using_clients: 1,
        }
        themes = self.random.choices(list(weights), list(weights.values()), k=self.one(1, 1, 2, 2, 3))
        configs = self.mostly({}, self.configs(PUBLISH_CONFIGS, 0), odds=0.25)
        steps = [
            _step(
                "create",
                partitions=self.one(1, 2, 2, 3) if self.grouping in themes else self.mostly(1, 2),
                configs=configs,
            )
        ]
        steps += self.mostly([], [_step("create", topic="b")], odds=0.25)
        if self.queueing in themes:
            configs = {"share.isolation.level": "read_uncommitted"}  # Kafka's default, which differs from Nebula's
            configs |= self.mostly({"share.auto.offset.reset": "earliest"}, {})
            configs |= self.mostly({}, self.configs(QUEUE_CONFIGS, 0), odds=0.5)
            steps += [_step("configure", kind="group", name="q", configs=configs), self.publish(topic="a", partition=0)]
        if self.transacting in themes:
            steps.append(_step("init", old=self.one(False, True)))
        shared = self.random.random()
        if shared < 0.004:
            steps.append(_step("configure", kind="cluster", configs=self.configs(CLUSTER_CONFIGS, 0)))
        for _ in range(self.random.randint(6, most)):
            steps += list(self.one(*themes)()) * self.mostly(1, 2, 3, 5, odds=0.08)
        steps.append(_step("read", committed=True))
        if self.client == "java" and self.using_clients in themes:  # it splits a batch that is too large for ever
            for configs in (step.arguments.get("configs", {}) for step in steps):
                if configs.get("max.message.bytes") in NUMBERS[2:9]:
                    configs["max.message.bytes"] = "60000"
        if shared > 0.99:
            steps = [_step("set_feature", name=self.one(*FEATURES[:4]), level=self.one(0, 0, 1))]
        return steps


def program_of(seed: int) -> Program:
    """Generate a program deterministically from a seed."""
    author = Author(seed)
    return author.restarting() if seed % 20 == 19 else author.working() if seed % 40 == 10 else author.program()
