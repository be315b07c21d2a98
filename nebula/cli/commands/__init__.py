"""A module for each top-level command. The subcommands of `topic` are in `topic_admin`, `produce` and `consume`.

A command parses its arguments, calls the client or the package that does the work, and prints the result.
"""
