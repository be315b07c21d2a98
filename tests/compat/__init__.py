"""Tests of `nebula.compat`."""
