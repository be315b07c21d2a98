"""Tests of `nebula.storage`."""
