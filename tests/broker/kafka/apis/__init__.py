"""Tests of `nebula.broker.kafka.apis`."""
