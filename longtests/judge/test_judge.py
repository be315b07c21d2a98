"""Fixed seeds and the kept programs, against one Apache Kafka and one Nebula; and whether the judge would notice a fault."""

from __future__ import annotations

import asyncio
import atexit
from collections.abc import Iterable
from contextlib import ExitStack
from functools import cache

from twisted.trial.unittest import SynchronousTestCase

from longtests.judge.clients import CLIENTS
from longtests.judge.court import NEBULA, Broker, Brokers, court, kept, one_node
from longtests.judge.programs import Program, parsed, program_of, written
from longtests.judge.stage import STEPS
from longtests.judge.verdicts import EXCUSES, Finding, first_difference
from nebula.testing.processes import ProcessCluster
from nebula.wire.differences import DIFFERENCES

SEEDS = range(400)


@cache
def _both() -> Brokers:
    stack = ExitStack()
    atexit.register(stack.close)
    return Brokers(stack, None)


def _findings(programs: Iterable[tuple[str, Program]], nebula: Broker | None = None) -> list[str]:
    found: list[str] = []

    def note(name: str, shrunk: Program | None, finding: Finding) -> None:
        if shrunk:
            found.append(f"# {name}\n{written(shrunk)}{finding}")

    async def sit() -> None:
        async with court(_both().sides[0], nebula or _both().sides[1]) as judging:
            await judging.judge_all(programs, note)
            found.extend(judging.stuck)

    asyncio.run(sit())
    return found


class PlayTests(SynchronousTestCase):
    """With both brokers."""

    def test_seeds_and_kept_programs(self) -> None:
        """If this failed, a program that works with Kafka would meet something else here. `python -m longtests.judge SEED` shows it."""
        found = _findings([*kept(), *((str(seed), program_of(seed)) for seed in SEEDS)])
        self.assertFalse(found, "\n" + "\n".join(found))
        self.assertEqual(_both().nebula.surprises(), [])

    def test_a_fault_is_found_and_shrunk(self) -> None:
        """If this failed, the judge would pass a broker that differs, or tell of it with steps that have nothing to do with it."""
        program = parsed(
            "create(partitions=2); publish(count=3); join(); commit(who='m1'); leave(); commit(offset=5, note=3); read()"
        )
        with ProcessCluster(1, settings={**NEBULA, "OFFSET_METADATA_MAX": "2"}) as strict:
            (found,) = _findings([("strict", program)], one_node(strict))
        self.assertEqual(written(parsed(found)), "create()\ncommit(note=3)\n")
        self.assertIn("OFFSET_METADATA_TOO_LARGE", found)

    def test_every_client_plays(self) -> None:
        """If this failed, a driver would fail alike with both brokers, and so its client would judge nothing."""
        steps = "client_create({0}); client_publish({0}); client_transact({0}, ends=['abort', 'commit']); client_consume({0})"

        async def play() -> list[object]:
            async with court(*_both().sides) as judging:
                return await asyncio.gather(
                    *(judging.plays(parsed(steps.format(f"client={each!r}")), True) for each in CLIENTS)
                )

        read = [[0, "k0", "0 1"], [4, "k0", "1 1"], [5, "k1", "1 1"], [7, "k0", "0 1"]]
        seen = [[], [[0]], [[1, 2], [4, 5]], [read, [8, -1]]]
        self.assertEqual(dict(zip(CLIENTS, asyncio.run(play()), strict=True)), dict.fromkeys(CLIENTS, (seen, seen)))


class ProgramTests(SynchronousTestCase):
    """Without a broker."""

    def test_seeds(self) -> None:
        """If this failed, a step or a client would never be played, or a finding could not be played again from its text."""
        programs = [program_of(seed) for seed in SEEDS]
        self.assertEqual({step.name for program in programs for step in program}, set(STEPS))
        self.assertEqual({step.get("client") for program in programs for step in program}, {None, *CLIENTS})
        self.assertEqual([parsed(written(program)) for program in programs], programs)
        self.assertEqual(program_of(7), programs[7])

    def test_no_program(self) -> None:
        """If this failed, a mistake in a written program would show only in the middle of a play, or its text would be run."""
        for text in ("fly()", "create(colour=1)", "create('a')", "create(", "import os", "create(topic=input())"):
            self.assertRaises(ValueError, parsed, text)

    def test_excuses(self) -> None:
        """If this failed, a difference would pass that the manual does not explain."""
        self.assertEqual({each.row for each in EXCUSES} - {row.name for row in DIFFERENCES}, set())
        off = parsed("set_feature()")
        self.assertIsNone(first_difference(off, [{"level": 0}], [{"error": "INVALID_UPDATE_VERSION"}]))
        self.assertIsNotNone(first_difference(off, [{"level": 0}], [{"level": 1}]))
        half, whole = ([{"offset, deliveries": [[at, 4] for at in range(count)]}] for count in (4, 8))
        self.assertIsNone(first_difference(parsed("take()"), whole, half))
        self.assertIsNotNone(first_difference(parsed("take()"), half, whole))
