"""Tests of `nebula.broker.tiers`."""
