"""Fixed seeds and the kept programs, against one Apache Kafka and one Nebula;
and whether the judge would notice a fault."""

import asyncio
import atexit
import socket
from collections.abc import Iterable
from contextlib import ExitStack, closing
from functools import cache

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import ProcessCluster
from nebula.wire.differences import DIFFERENCES
from tests.system.judge import stage
from tests.system.judge.clients import CLIENTS, WORKERS
from tests.system.judge.court import NEBULA, Broker, Brokers, Court, Memory, court, kept, one_node
from tests.system.judge.programs import Program, parsed, program_of, written
from tests.system.judge.stage import STEPS
from tests.system.judge.verdicts import EXCUSES, Finding, Tally, first_difference

TIER = "full"
NEEDS = ("go", "java")
ALSO_TESTS = ("broker/coordinators", "broker/kafka")

SEEDS = range(330)


@cache
def _both() -> Brokers:
    stack = ExitStack()
    atexit.register(stack.close)
    return Brokers(stack, None)


def _findings(programs: Iterable[tuple[str, Program]], right: Broker, judged: Broker) -> list[str]:
    differences: list[str] = []

    def note(name: str, shrunk: Program | None, finding: Finding) -> None:
        if shrunk:
            differences.append(f"# {name}\n{written(shrunk)}{finding}")

    async def judge_programs() -> None:
        async with court(right, judged) as judging:
            await judging.judge_all(programs, note)
            differences.extend(judging.stuck)

    asyncio.run(judge_programs())
    return differences


def _differing(programs: list[tuple[str, Program]], right: Broker, judged: Broker) -> list[tuple[str, Program]]:
    """The programs that differ while many play at once.
    Some steps give Kafka a fixed time, so these must also differ on quiet brokers."""

    async def judge_programs() -> list[tuple[str, Program]]:
        async with court(right, judged) as judging:
            await judging.judge_all(programs, lambda name, _shrunk, finding: print(f"# {name}\n{finding}"), shrink_s=0)
            assert not judging.stuck, judging.stuck
            return judging.differing_programs

    return asyncio.run(judge_programs())


class PlayTests(SynchronousTestCase):
    """Programs against both brokers."""

    def test_seeds_and_kept_programs(self) -> None:
        """If this failed, a program that works with Kafka would meet something else here.
        `python -m tests.system.judge SEED` shows it."""
        programs = [*kept(), *((str(seed), program_of(seed)) for seed in SEEDS)]
        findings = _findings(_differing(programs, *_both().sides), *_both().sides)
        self.assertFalse(findings, "\n" + "\n".join(findings))
        self.assertEqual(_both().nebula.surprises(), [])

    def test_a_fault_is_found_and_shrunk(self) -> None:
        """If this failed, the judge would pass a broker that differs,
        or report it with steps that have nothing to do with it."""
        program = parsed(
            "create(partitions=2); publish(count=3); join(); commit(who='m1'); leave(); "
            "commit(offset=5, note=3); read()"
        )
        with ProcessCluster(1, settings={**NEBULA, "OFFSET_METADATA_MAX": "2"}) as strict:
            (finding,) = _findings([("strict", program)], _both().sides[0], one_node(strict))
        self.assertEqual(written(parsed(finding)), "create()\ncommit(note=3)\n")
        self.assertIn("OFFSET_METADATA_TOO_LARGE", finding)

    def test_a_loss_in_a_restart_is_found_and_shrunk(self) -> None:
        """If this failed, the judge would pass a broker that forgets what it had.
        The right one is a Nebula too, which starts sooner."""
        with ProcessCluster(1, settings=NEBULA) as right, ProcessCluster(1, settings=NEBULA) as forgetful:

            def restart() -> None:
                forgetful.kill("n1")
                forgetful.wipe("n1")
                forgetful.restart("n1")

            program = parsed("describe_group(); set_quota(value=1000); init(); restart(); describe_quotas()")
            (finding,) = _findings(
                [("forgetful", program)], one_node(right), one_node(forgetful)._replace(restart=restart)
            )
        self.assertEqual(written(parsed(finding)), "set_quota(value=1000)\nrestart()\ndescribe_quotas()\n")

    def test_every_worker_plays(self) -> None:
        """If this failed, a driver would fail alike at the queues of both brokers,
        and so its client would judge nothing."""
        steps = (
            "create(); publish(count=2); "
            "client_work(client={!r}, hows=['release', 'reject', 'accept'], fails=9, limit=3)"
        )

        async def play() -> list[object]:
            async with court(*_both().sides) as judging:
                played = await asyncio.gather(
                    *(judging.plays(parsed(steps.format(worker)), True) for worker in WORKERS)
                )
                return [result[-1] for both in played for result in both]

        observed = {"worker": [[[0, 1], [0, 2], [0, 3], [1, 1], [2, 1]], []], "left": []}
        self.assertEqual(asyncio.run(play()), [observed] * 2 * len(WORKERS))

    def test_every_client_plays(self) -> None:
        """If this failed, a driver would fail alike with both brokers, and so its client would judge nothing."""
        steps = (
            "client_create({0}); client_publish({0}); client_transact({0}, ends=['abort', 'commit']); "
            "client_consume({0})"
        )

        async def play() -> list[object]:
            async with court(*_both().sides) as judging:
                return await asyncio.gather(
                    *(judging.plays(parsed(steps.format(f"client={client!r}")), True) for client in CLIENTS)
                )

        read = [[0, "k0", "0 1"], [4, "k0", "1 1"], [5, "k1", "1 1"], [7, "k0", "0 1"]]
        result = [[], [[0]], [[1, 2], [4, 5]], [read, [8, -1]]]
        self.assertEqual(dict(zip(CLIENTS, asyncio.run(play()), strict=True)), dict.fromkeys(CLIENTS, (result, result)))


class ProgramTests(SynchronousTestCase):
    """Programs without a broker."""

    def test_seeds(self) -> None:
        """If this failed, a step or a client would never be played,
        or a finding could not be played again from its text."""
        programs = [program_of(seed) for seed in SEEDS]
        self.assertEqual({step.name for program in programs for step in program}, set(STEPS))
        self.assertEqual({step.get("client") for program in programs for step in program}, {None, *CLIENTS})
        self.assertEqual([parsed(written(program)) for program in programs], programs)
        self.assertEqual(program_of(7), programs[7])

    def test_no_program(self) -> None:
        """If this failed, a mistake in a written program would show only in the middle of a play,
        or its text would be run."""
        for text in ("fly()", "create(colour=1)", "create('a')", "create(", "import os", "create(topic=input())"):
            self.assertRaises(ValueError, parsed, text)

    def test_a_stuck_program_is_named(self) -> None:
        """If this failed, a broker that does not answer would hold the judge up,
        and nobody would know at which seed."""
        self.patch(stage, "STEP_S", 0.1)

        async def judge_programs(silent: Broker) -> list[str]:
            with closing(Memory(":memory:")) as memory:
                judging = Court(silent, silent, memory, 2)
                await judging.judge_all([("17", parsed("leave(); create()")), ("18", parsed("leave()"))], self.fail)
            return judging.stuck

        with socket.create_server(("127.0.0.1", 0)) as listener:
            stuck = asyncio.run(judge_programs(Broker("the silent one", listener.getsockname(), self.fail)))
        self.assertEqual(stuck, ["17 is stuck with the silent one at step 2, create"])

    def test_excuses(self) -> None:
        """If this failed, a difference would pass that the manual does not explain."""
        self.assertEqual({excuse.row for excuse in EXCUSES} - {row.name for row in DIFFERENCES}, set())
        off = parsed("set_feature()")
        self.assertIsNone(first_difference(off, [{"level": 0}], [{"error": "INVALID_UPDATE_VERSION"}]))
        self.assertIsNotNone(first_difference(off, [{"level": 0}], [{"level": 1}]))
        tally, two = Tally(), parsed("take(); read()")
        self.assertIsNone(
            first_difference(two, [{"error": "UNKNOWN_SERVER_ERROR"}, 1], [{"error": "INVALID_REQUEST"}, 2], tally)
        )
        self.assertEqual((tally.programs_cut, tally.steps_cut), ({"mistakes": 1}, {"mistakes": 1}))
        half, whole = ([{"offset, deliveries": [[index, 4] for index in range(count)]}] for count in (4, 8))
        self.assertIsNone(first_difference(parsed("take()"), whole, half))
        half, whole = ([{"offset, deliveries": [[index, 2] for index in range(count)]}] for count in (4, 8))
        self.assertIsNotNone(first_difference(parsed("take()"), half, whole))
