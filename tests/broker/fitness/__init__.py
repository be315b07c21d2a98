"""Tests of `nebula.broker.fitness`."""
