"""Tests of `nebula.gossip`."""
