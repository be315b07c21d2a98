"""The benchmarks run, and reject wrong responses."""
