"""The parts that the benchmarks share.

- `systems`: the nodes of each system; `queues`: their Python clients, for `benchmarks/python_jobs.py`;
- `loads`: CPU time and memory; `network`: the same TCP congestion control for all;
- `traffic`: the parts of `benchmarks/traffic.py`; `grown`: those of `benchmarks/grown.py`;
- `limits`: those of `benchmarks/sizes.py limits`.
"""
