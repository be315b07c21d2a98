"""The process in which a node runs: its reactor, threads, counters and logging.

This package does not depend on topics, replicas or Kafka. Every other layer may use it.

- `reactor`, `epoll`, `portable_reactor`: Nebula's reactor. `clock`: the subset of it that most components need.
- `turns`: work at the end of a reactor turn, and long work in short steps. `jobs`: work on threads.
  `repeated`: periodic calls.
- `counters`, `limited_warnings`, `logs`: counters for metrics, rate-limited warnings, and log output.
- `stalls`: event-loop stalls and their causes. `blocked_loop`: disconnects the clients while the loop is blocked.
- `memory`: the limits of buffers and caches. `memory_budget`: waiting for a part of one.
- `ownership`: the owner of the files under `twistd --uid`.
- `garbage`: when garbage is collected. `tuning`: the settings of the garbage collector and of malloc.
- `signals`: graceful shutdown. `supervisor`: notifications to systemd.
"""
