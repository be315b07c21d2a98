"""Tests of `nebula apply`."""
