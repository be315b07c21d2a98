"""Tests of `nebula.broker.health.monitoring`."""
