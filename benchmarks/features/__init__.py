"""The parts of `benchmarks/interfaces.py`.

- `inputs`: the values, and their classes and schemas; `scene`: one input as files and topics, and the peer's tools;
- `commands`, `http_api`, `clients`, `jobs` and `values`: the rows, each a feature beside its baseline.
"""
