"""Tests of `nebula.broker.http`."""
