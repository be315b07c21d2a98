"""Tests of `nebula.broker.health.failures`."""
