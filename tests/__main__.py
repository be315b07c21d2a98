"""Runs the tests of some subjects or tiers, after installing the programs that they need."""

import argparse
import os
import re
import shutil
import sys
from pathlib import Path

from tests.support import ROOT, tools
from tests.support.new_seeds import VARIABLE, new_seed
from tests.support.runner.batches import Batch, Cost, batches_of, record_costs
from tests.support.runner.execution import ResultFolder, checkout_state, run_batches
from tests.support.runner.schedule import part_of
from tests.support.tiers import TIERS, InvalidDeclaration, declared_modules
from tests.system.interop import go_program, java_tools


def create_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests", description=__doc__)
    add = parser.add_argument
    add("subjects", nargs="*", metavar="SUBJECT", help="a folder or module, such as broker/mirrors (default: all)")
    add("--tier", action="append", choices=TIERS, help="only tests that declare this tier; may be repeated")
    add("--part", type=parse_part, default=(1, 1), metavar="K/N", help="only the Kth of N parts of equal duration")
    add("--resume", action="store_true", help="leave out what passed in its last run")
    add("--record", action="store_true", help="write the measured costs to tests/costs.tsv")
    add("--list", action="store_true", help="print the selection with its recorded costs, and run nothing")
    add("--install-only", action="store_true", help="install the programs, and run nothing")
    add("--logs", type=Path, default=ROOT / "build/tests", help="the folder for results (default: build/tests)")
    add("--cores", type=int, default=len(os.sched_getaffinity(0)), help="the cores to use (default: %(default)s)")
    return parser


def parse_part(text: str) -> tuple[int, int]:
    match = re.fullmatch(r"(\d+)/(\d+)", text)
    if not match or not 1 <= int(match[1]) <= int(match[2]):
        raise argparse.ArgumentTypeError("expected K/N with K from 1 to N, such as 2/4")
    return int(match[1]), int(match[2])


def select_batches(parser: argparse.ArgumentParser, options: argparse.Namespace) -> list[Batch]:
    try:
        modules = declared_modules()
    except InvalidDeclaration as error:
        parser.error(str(error))
    for subject in options.subjects:
        if not any(module.is_about(subject) for module in modules):
            parser.error(f"no test has the subject {subject}; name a folder or module below tests/")
    chosen = [module for module in modules if not options.subjects or any(map(module.is_about, options.subjects))]
    return part_of(batches_of(chosen, options.tier or TIERS), *options.part) or parser.error("no test is selected")


def install(needs: set[str]) -> None:
    """Install programs, and do the longest downloads and compilations before any deadline runs."""
    os.environ["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    tools.install(needs)
    if "java" in needs and shutil.which("mvn"):
        java_tools.jars()
    if "go" in needs:
        go_program.program("login")


def describe(batch: Batch, cost: Cost) -> str:
    return f"{cost.wall_s:6.1f} s {cost.cpu_s:6.1f} s CPU  {batch.tier:5}  {batch.name}"


def run_and_report(batches: list[Batch], options: argparse.Namespace) -> int:
    """Run the batches, and return the number of tests that failed or were skipped."""
    folder, checkout = ResultFolder(options.logs), checkout_state()
    results = folder.passed(batches) if options.resume else {}
    if any(built.tier == "full" for built in batches):
        print(f"To repeat this run's new seeds, set {VARIABLE}={new_seed()}")
    for batch, result in run_batches([built for built in batches if built not in results], folder, options.cores):
        results[batch] = result
        outcome = f"{result.failed} FAILED" if result.failed else f"{result.passed} ok"
        print(f"[{len(results):3}/{len(batches)}] {describe(batch, result.cost)}  {outcome}", flush=True)
        if result.failed:
            print(folder.log_of(batch).read_text(errors="replace"), flush=True)
    if options.record:
        record_costs({batch: result.cost for batch, result in results.items() if not result.failed})
    for batch in (built for built in batches if results[built].failed):
        print(f"FAILED: {batch.name}; see {folder.log_of(batch)}")
    if outdated := sum(each.passed for each in results.values() if each.checkout != checkout):
        print(f"The checkout has changed since {outdated} of these tests ran.")
    failed = sum(each.failed for each in results.values())
    print(f"{sum(each.passed for each in results.values())} passed, {failed} failed")
    return failed


def main() -> int:
    parser = create_parser()
    options = parser.parse_args()
    if options.cores < 1:
        parser.error("--cores must be at least 1")
    batches = select_batches(parser, options)
    if options.list:
        for batch in batches:
            print(describe(batch, batch.cost), *sorted(batch.needs))
        return 0
    install({need for batch in batches for need in batch.needs})
    return 0 if options.install_only else int(run_and_report(batches, options) > 0)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("Interrupted. Add --resume to continue.")
