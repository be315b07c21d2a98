"""Tests of `nebula.errors`."""
