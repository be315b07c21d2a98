"""Code that the tests of several packages share: the runner, the simulator, the mutants, and outside programs."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
"""The root of the checkout."""
