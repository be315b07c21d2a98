"""Tests of `nebula.testing.faults`."""
