"""Hostile bytes: ``python -m tests.system.fuzz --inputs 10000000``. A test run has a short ration.

- `guided`: feeds one parser. `__main__`: one after the other, each in a process of its own.
"""
