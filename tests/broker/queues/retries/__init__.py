"""Tests of `nebula.broker.queues.retries`."""
