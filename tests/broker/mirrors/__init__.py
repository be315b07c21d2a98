"""Tests of `nebula.broker.mirrors`."""
