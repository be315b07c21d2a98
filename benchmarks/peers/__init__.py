"""What `benchmarks/compare.py` is made of: the systems that it runs, and the loads that it puts on them.

- `systems`: three nodes of each system, and what each promises when it acknowledges a publish;
- `loads`: what is sent, by `load.c` or by Kafka's ProducerPerformance, and the figures of one measurement;
- `network`: the same TCP congestion control for all; `traffic`: the parts of `benchmarks/traffic.py`;
- `grown`: the parts of `benchmarks/grown.py`; `limits`: those of `benchmarks/sizes.py limits`;
- `load.c`: the load generator; `limit.c`: the C limit. Both are compiled when they are used.
"""
