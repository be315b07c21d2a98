"""Tests of `nebula.broker.http.rest`."""
