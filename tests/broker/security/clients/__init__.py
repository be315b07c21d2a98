"""Tests of `nebula.broker.security.clients`."""
