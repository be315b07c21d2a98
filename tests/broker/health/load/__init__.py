"""Tests of `nebula.broker.health.load`."""
