"""Tests of `nebula.broker.failures`."""
