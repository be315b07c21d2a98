"""The keys of Kafka's APIs by their names, such as `Api.FindCoordinator`."""

from types import SimpleNamespace

from nebula import wire

Api = SimpleNamespace(**wire.NUMBERS)
