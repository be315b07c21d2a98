"""Tests of `nebula.raft`."""
