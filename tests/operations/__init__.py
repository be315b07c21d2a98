"""The administrative procedures. `tests/cli` tests them further through their commands."""
