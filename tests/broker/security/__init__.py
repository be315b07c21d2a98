"""Tests of `nebula.broker.security`."""
