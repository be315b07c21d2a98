"""Plays programs against Apache Kafka and Nebula.
Ends with 1 if they differ in a way that no row of the table explains, or one is stuck.

python -m tests.system.judge --programs 1000     the seeds from 0 on
python -m tests.system.judge --hours 8           a night, from a seed drawn by chance
python -m tests.system.judge 17 FILE             a seed, or a written program
python -m tests.system.judge 17 --keep NAME      keep its shortest program as a case, which test_judge.py plays
"""

import argparse
import asyncio
import itertools
import secrets
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from tests.system.judge.court import KEPT, SHRINK_S, Brokers, Court, brokers, court, processor_seconds
from tests.system.judge.programs import Program, parsed, program_of, written
from tests.system.judge.verdicts import Finding


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "python -m tests.system.judge", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("named", nargs="*", metavar="SEED or FILE", help="play these")
    parser.add_argument("--programs", type=int, help="how many seeds to play (300, or with --hours no limit)")
    parser.add_argument("--hours", type=float, help="begin no program after this time")
    parser.add_argument("--first", type=int, help="the first seed")
    parser.add_argument(
        "--keep", metavar="NAME", help="write what one seed or file shows to tests/system/judge/kept/NAME.txt"
    )
    parser.add_argument("--show", action="store_true", help="print each step of the named programs with what it saw")
    parser.add_argument("--source", type=Path, help="a folder with the Nebula to judge, such as an earlier commit")
    parser.add_argument(
        "--data", type=Path, help="a folder for the brokers' data; a disk shows races that memory hides"
    )
    parser.add_argument("--abreast", type=int, default=24, help="how many programs play at a time (24)")
    parser.add_argument("--shrink", type=float, default=SHRINK_S, help="seconds to shrink each finding (%(default)s)")
    memory = Path(tempfile.gettempdir()) / "nebula-judge.sqlite"
    parser.add_argument("--memory", default=memory, help=f"the file that remembers Kafka's answers ({memory})")
    chosen = parser.parse_args()
    if chosen.keep is not None and (len(chosen.named) != 1 or not chosen.keep.isidentifier()):
        parser.error("--keep takes a name of letters, digits and _, and one seed or file")
    if chosen.source and not (chosen.source / "nebula" / "__init__.py").exists():
        parser.error(f"{chosen.source} has no package nebula")
    if chosen.data and not chosen.data.is_dir():
        parser.error(f"{chosen.data} is no folder")
    if chosen.abreast < 1:
        parser.error("--abreast is at least 1")
    try:
        chosen.named = [
            (each, program_of(int(each)) if each.isdigit() else parsed(Path(each).read_text())) for each in chosen.named
        ]
    except (OSError, ValueError) as wrong:
        parser.error(str(wrong))
    return chosen


def _drawn(chosen: argparse.Namespace) -> Iterator[tuple[str, Program]]:
    first = chosen.first if chosen.first is not None else secrets.randbelow(10**9) if chosen.hours else 0
    deadline = time.monotonic() + 3600 * (chosen.hours or float("inf"))
    for seed in itertools.islice(itertools.count(first), chosen.programs or (None if chosen.hours else 300)):
        if time.monotonic() > deadline:
            return
        if (seed - first) % 250 == 0:
            print(f"# {time.strftime('%T')} seed {seed}", flush=True)
        yield str(seed), program_of(seed)


def _summary(judging: Court) -> Iterator[str]:
    tally = judging.tally
    yield from (f"explained: {number} × {row}" for row, number in tally.explained.most_common())
    for reason, steps in tally.steps_cut.most_common():
        yield f"cut short: {tally.programs_cut[reason]} programs, {steps} steps, by {reason}"
    yield f"cut short in all: {tally.programs_cut.total()} programs, {tally.steps_cut.total()} steps"
    yield from (f"did not repeat: {each}" for each in judging.unsteady)
    yield from (f"DIFFERS: {number} × {kind}" for kind, number in judging.differing.most_common())
    yield from judging.stuck


async def _judge(both: Brokers, chosen: argparse.Namespace) -> bool:
    """Judge, and say what came of it. True if nothing differs."""

    def report_finding(name: str, program: Program | None, finding: Finding) -> None:
        if program is None:
            print(f"# {name} differs at its step {finding.at + 1}, and is being shrunk: {finding.kind}", flush=True)
            return
        print(f"\n# {name}: {finding.kind}\n{written(program)}{finding}", flush=True)
        if chosen.keep:
            (KEPT / f"{chosen.keep}.txt").write_text(
                f"# Kafka's answer to the last step: {finding.whole[0]}\n{written(program)}"
            )

    async with court(*both.sides, chosen.memory, chosen.abreast) as judging:
        for _, program in chosen.named if chosen.show else ():
            for step, kafka, nebula in zip(program, *await judging.plays(program, True), strict=False):
                print(
                    step, f"#   {kafka}" if kafka == nebula else f"#   Kafka:  {kafka}\n#   Nebula: {nebula}", sep="\n"
                )
        started_at, before = time.monotonic(), processor_seconds(both, judging)
        judged = asyncio.create_task(judging.judge_all(chosen.named or _drawn(chosen), report_finding, chosen.shrink))
        for end in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(end, judged.cancel)
        with suppress(asyncio.CancelledError):
            await judged
        kinds = judging.differing
        seconds, used = time.monotonic() - started_at, processor_seconds(both, judging)
        used.subtract(before)
    played = max(1, judging.counts["programs"])
    print(*(f"# {line}\n" for line in _summary(judging)), sep="", end="")
    print(
        "#", ", ".join(f"{number} {name}" for name, number in judging.counts.items()), f"in {seconds:.0f} s:", end=" "
    )
    parts = ", ".join(f"{name} {1000 * each / played:.0f}" for name, each in used.items())
    print(
        f"{3600 * played / seconds:.0f} programs an hour, {1000 * used.total() / played:.0f} ms of processor "
        f"each ({parts})"
    )
    if chosen.keep and not kinds:
        print("# nothing differs, so nothing is kept")
    return not kinds and not judging.stuck


def main() -> int:
    chosen = _arguments()
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))  # so that the brokers end too
    with brokers(chosen.source, chosen.data) as both:
        same = asyncio.run(_judge(both, chosen))
        surprises = both.nebula.surprises()
    for line in surprises[:3]:
        print("# a traceback in Nebula's log:", line[:3000].replace("\\n", "\n#   "))
    return int(not same or bool(surprises))


if __name__ == "__main__":
    sys.exit(main())
