"""Tests of `nebula.wire`."""
