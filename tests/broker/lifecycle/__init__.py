"""Tests of `nebula.broker.lifecycle`."""
