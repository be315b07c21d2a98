"""Tests of `nebula.broker.schedules`."""
