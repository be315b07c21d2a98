"""Prints what has failed, and the line that CI reads: ``report.py FOLDER``.

FOLDER has the output and the exit status of each step. A skipped test has failed, because CI installs what tests need.
"""

import re
import sys
from pathlib import Path
from textwrap import indent


def shortened(text):
    """The beginning and the end of a message: a long one often has its result last."""
    return text if len(text) <= 1800 else f"{text[:600]}\n[...]\n{text[-1200:]}"


folder = Path(sys.argv[1])
quick, gate = ((folder / f"{step}.log").read_text(errors="replace") for step in ("quick", "gate"))
# trial writes the names of the tests that ended in the same way below their traceback
for block in re.split(r"^[-=]{79}\n", quick + gate, flags=re.M):
    if found := re.fullmatch(r"(\[[A-Z]+\]\n.*?)\n((?:tests\.[\w.]+\n)+)", block, re.S):
        reason = re.sub(r"\A.*?^Traceback[^\n]*\n(?: [^\n]*\n)*", "", found[1], flags=re.S | re.M)
        print(f"\nFAILED: {' '.join(found[2].split())}\n{indent(shortened(reason.strip()), '    ')}")

summary = (re.findall(r"^(?:PASSED|FAILED) \((.*)\)$", quick, re.M) or ["errors=1"])[-1]
counts = {kind: int(number) for kind, number in re.findall(r"(\w+)=(\d+)", summary)}
passed, failed = map(int, (re.findall(r"^(\d+) passed, (\d+) failed$", gate, re.M) or [(0, 1)])[-1])
passed += counts.pop("successes", 0)
steps = [path.stem for path in sorted(folder.glob("*.status")) if path.read_text().strip() != "0"]
for step in steps:
    print(f"\nFAILED: {step}")
failed = max(failed + sum(counts.values()), len(steps))
print(f"\n{passed} passed, {failed} failed")
sys.exit(1 if failed else 0)
