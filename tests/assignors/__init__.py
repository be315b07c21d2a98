"""Tests of `nebula.assignors`."""
