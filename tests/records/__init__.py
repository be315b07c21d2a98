"""Tests of `nebula.records`."""
