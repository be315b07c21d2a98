"""Tests of `nebula.tables`."""
