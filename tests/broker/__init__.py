"""Tests of `nebula.broker`."""
