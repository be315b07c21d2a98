"""Tests of `nebula.buckets`."""
