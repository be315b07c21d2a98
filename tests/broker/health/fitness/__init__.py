"""Tests of `nebula.broker.health.fitness`."""
