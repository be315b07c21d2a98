"""Measure publishing: records and bytes per second, and the time until a record is acknowledged, p50 to p99.99.

    python examples/bench_publish.py --records 50000 --size 100
    python examples/bench_publish.py --rate 2000 --records 20000 --histogram publish.hgrm

With --rate, records are due at fixed times, and each is measured from the time it was due. So a stall counts for every
record that it delays (an open loop, without coordinated omission). Without --rate, the client's buffer is kept full.
That measures the throughput; the latencies then only show how long the queue is.
"""

import json
import os
import sys
import threading
import time
from concurrent.futures import Future
from typing import Any

from flags import flags
from rich.console import Console
from rich.progress import MofNCompleteColumn, Progress, SpinnerColumn, TimeRemainingColumn

from nebula.client import NebulaClient
from nebula.errors import ClientError

PERCENTILES = (50, 90, 99, 99.9, 99.99)
LONGEST_US = 120_000_000


def new_histogram() -> Any:
    """An empty histogram of latencies in microseconds."""
    try:
        from hdrh.histogram import HdrHistogram
    except ImportError:
        sys.exit("this program counts latencies with another package: pip install hdrhistogram")
    return HdrHistogram(1, LONGEST_US, 3)


class Run:
    """Publishes `count` records and records every latency in microseconds."""

    def __init__(self, client: NebulaClient, topic: str, value: bytes, count: int, rate: float, label: str) -> None:
        self.client, self.topic, self.value, self.count, self.rate, self.label = (
            client,
            topic,
            value,
            count,
            rate,
            label,
        )
        self.histogram = new_histogram()
        self.done = 0
        self.error: BaseException | None = None
        self._lock = threading.Lock()

    def go(self) -> float:
        """Seconds from the first record to the last acknowledgement. :raises ClientError: a record failed."""
        bar = Progress(
            SpinnerColumn(),
            "{task.description}",
            MofNCompleteColumn(),
            "{task.speed:,.0f} rec/s",
            TimeRemainingColumn(),
            console=Console(stderr=True),
            transient=True,
            disable=not sys.stderr.isatty(),
        )
        began = time.perf_counter()
        with bar:
            task = bar.add_task(self.label, total=self.count)
            for number in range(self.count):
                self._one(began + number / self.rate if self.rate else None)
                if number % 500 == 0:
                    bar.update(task, completed=self.done)
            self.client.flush()
        while self.done < self.count and self.error is None:
            time.sleep(0.001)  # the last acknowledgements are being counted in the client's thread
        if self.error is not None:
            raise self.error
        return time.perf_counter() - began

    def _one(self, due: float | None) -> None:
        if due is not None:
            left = due - time.perf_counter()
            if left > 0:
                time.sleep(left)
        start = due if due is not None else time.perf_counter()
        future = self.client.publish_later(self.topic, None, self.value)
        future.add_done_callback(lambda settled: self._acknowledged(settled, start))

    def _acknowledged(self, settled: Future[Any], start: float) -> None:
        micros = int((time.perf_counter() - start) * 1e6)
        with self._lock:
            self.error = self.error or settled.exception()
            self.histogram.record_value(max(1, min(LONGEST_US, micros)))
            self.done += 1


def report(run: Run, seconds: float, size: int) -> dict[str, float]:
    figures = {
        "records": run.count,
        "seconds": round(seconds, 3),
        "records_per_s": round(run.count / seconds, 1),
        "mb_per_s": round(run.count * size / seconds / 1e6, 3),
    }
    for percentile in PERCENTILES:
        figures[f"p{percentile:g}_ms"] = round(run.histogram.get_value_at_percentile(percentile) / 1000, 3)
    figures["max_ms"] = round(run.histogram.get_max_value() / 1000, 3)
    return figures


def main() -> int:
    parser = flags(__doc__, topic="bench")
    parser.add_argument("--records", type=int, default=20_000, help="(%(default)s)")
    parser.add_argument("--size", type=int, default=100, help="bytes of a value (%(default)s)")
    parser.add_argument("--rate", type=float, default=0.0, help="records per second; without it: as fast as possible")
    parser.add_argument(
        "--warm-up", type=int, default=2_000, metavar="N", help="records before the clock starts (%(default)s)"
    )
    parser.add_argument("--compression", choices=["gzip", "snappy", "lz4", "zstd"])
    parser.add_argument("--acks", type=int, choices=[-1, 0, 1], default=-1, help="(%(default)s: a majority)")
    parser.add_argument("--histogram", metavar="FILE", help="write the distribution in HdrHistogram's format")
    parser.add_argument("--json", action="store_true", help="print figures as JSON")
    ask = parser.parse_args()
    value = os.urandom(ask.size)
    settings = {"timeout": ask.timeout, "compression": ask.compression, "acks": ask.acks}
    try:
        with NebulaClient.at(ask.brokers, **settings) as client:
            Run(client, ask.topic, value, ask.warm_up, ask.rate, "warm-up").go()
            run = Run(client, ask.topic, value, ask.records, ask.rate, "publish")
            figures = report(run, run.go(), ask.size)
    except ClientError as error:
        print(error, file=sys.stderr)
        return 1
    if ask.histogram:
        with open(ask.histogram, "wb") as file:
            run.histogram.output_percentile_distribution(file, 1000.0)
    if ask.json:
        print(json.dumps(figures))
    else:
        print("\n".join(f"{name:>14}  {figure:,}" for name, figure in figures.items()))
    return 0


if __name__ == "__main__":
    sys.exit(main())
