"""What a node shows of itself: metrics, health, events.

- `observer`: joins all that is shown, and keeps what happened lately. `health`: alive, ready.
- `troubles`: what somebody has to see to. `clocks`: the date, by the clocks of a majority.

Each wing gives its own samples for metrics; `nebula/http/metrics.py` says what they mean.
"""
