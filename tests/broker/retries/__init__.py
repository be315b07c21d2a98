"""Tests of `nebula.broker.retries`."""
