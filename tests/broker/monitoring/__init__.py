"""Tests of `nebula.broker.monitoring`."""
