"""The benchmarks run, and produce their figures."""

from tests.support import ROOT

BENCHMARKS = ROOT / "benchmarks"
