"""Tests of `nebula.broker.health`."""
