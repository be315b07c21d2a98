"""Tests of `nebula.broker.admin`."""
