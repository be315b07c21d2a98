"""Draws latency over time, with one panel for each load and one line for each system."""

from collections.abc import Mapping, Sequence
from pathlib import Path

import matplotlib.pyplot as plt

from peers.traffic.generators import STEP_S


def draw_timelines(timelines: Mapping[tuple[str, str], Sequence[float]], path: Path) -> None:
    """`timelines` has the highest latency in each step, by load and system. The path's suffix names the format."""
    loads = list(dict.fromkeys(load for load, _system in timelines))
    systems = list(dict.fromkeys(system for _load, system in timelines))
    figure, panels = plt.subplots(len(loads), figsize=(9, 0.6 + 2.2 * len(loads)), squeeze=False, layout="constrained")
    for (load, system), latencies in timelines.items():
        panel, seconds = panels[loads.index(load), 0], [step * STEP_S for step in range(len(latencies))]
        panel.plot(seconds, latencies, label=system, color=f"C{systems.index(system)}", linewidth=1)
    for load, (panel,) in zip(loads, panels, strict=True):
        panel.set(title=load, ylabel="ms", ylim=(0, None))
        panel.legend(loc="upper left", bbox_to_anchor=(1, 1), frameon=False)
    figure.supxlabel(f"seconds; the highest end-to-end latency in each {STEP_S:g} s", fontsize="medium")
    figure.savefig(path)
