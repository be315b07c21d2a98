"""Tests of `nebula.broker.services`."""
