"""Logs lose what is old: rounds of retention and compaction, checks for rot, producers that are forgotten.

All of it runs beside the traffic, in short steps, on threads of its own.

- `upkeep`: all of it, joined. Begin there. It also finds rot before a reader does, and drops the states of old producers.
- `retention`, `compaction`: the rounds, and which log is next. `cleaner` carries out what they decide.
"""
