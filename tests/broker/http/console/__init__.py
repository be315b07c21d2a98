"""Tests of `nebula.broker.http.console`."""
