"""Bytes that a stranger may send, and the functions that read them first.

A parser may refuse an input with the errors that it names; any other exception is a fault, and so is work or memory out
of proportion. `tests.system.fuzz.test_mutated_inputs` tries a few hundred inputs.
`python -m tests.system.fuzz` tries many.

- `inputs`: what a parser is, and how inputs are made from valid ones.
- `wire`: frames, records, and what nodes tell each other. `logins`: tokens of those who log in, and what browsers ask.
- `served`: whole requests to a node. `parsers`: all of them, by name.
"""
