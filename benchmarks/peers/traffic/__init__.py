"""The parts of `benchmarks/traffic.py`.

- `generators`: runs one of the load generators, which are `franz/`, `librdkafka.py` and `Traffic.java`;
- `clusters`: the systems that it measures, among them the C limit (`limit.c`, `journal.h`);
- `slow_sync.c`: a delay for each sync.
"""
