"""Tests of `nebula.broker.queues`."""
