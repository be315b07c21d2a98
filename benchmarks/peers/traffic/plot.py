"""Draws latency over time or against the rate, with one line for each system."""

from collections.abc import Mapping, Sequence
from pathlib import Path

import matplotlib.pyplot as plt

from peers.traffic.generators import STEP_S, Result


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


def draw_curves(results: Mapping[tuple[str, str], Result], disk_limit: float, path: Path) -> None:
    """Draw the latency against the rate that each load has reached. `disk_limit` is in records per second."""
    figure, panels = plt.subplots(3, figsize=(8, 8), sharex=True, layout="constrained", height_ratios=(2, 2, 1))
    for number, system in enumerate(dict.fromkeys(system for _load, system in results)):
        points = sorted(result for (_load, name), result in results.items() if name == system)
        rates = [each.records_per_s for each in points]
        for panel, field in zip(panels, ("end_to_end_p50_ms", "end_to_end_p99_ms", "python_percent"), strict=True):
            if min(values := [getattr(each, field) for each in points]) >= 0:
                panel.plot(rates, values, marker="o", label=system, color=f"C{number}")
    for panel, label in zip(panels, ("p50, ms", "p99, ms", "produce requests\nin Python, %"), strict=True):
        panel.axvline(disk_limit, color="gray", linestyle=":", label="the disk's limit")
        panel.set(ylabel=label, yscale="linear" if panel is panels[-1] else "log", xlim=(0, None))
        panel.yaxis.set_major_formatter("{x:,g}")
    panels[0].legend(frameon=False)
    panels[-1].set(xlabel="records per second", ylim=(0, None))
    panels[-1].xaxis.set_major_formatter("{x:,.0f}")
    figure.savefig(path)
