"""The seeded part of the property test. `python -m tests.system.copies` looks for other examples.

The machines wait most of their time, so they are in three modules, which run side by side.
"""
