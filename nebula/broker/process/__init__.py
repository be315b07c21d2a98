"""The operating system's process that a node runs in: its reactor, its threads, its counters, its log.

Nothing here knows of streams, replicas or Kafka. Every other layer may use it.

- `reactor`, `epoll`, `portable_reactor`: Nebula's reactor. `clock`: what most parts need of a reactor.
- `turns`: work at the end of a turn, and long work in short steps. `jobs`: on threads. `repeated`: what is done again and again.
- `counters`, `limited_warnings`, `logs`: what is counted, and what is written to the log.
- `stalls`: event-loop stalls, and what they did.
- `signals`: what stops the process in order. `supervisor`, `attached`: what runs beside the node in it.
"""
