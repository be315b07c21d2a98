"""Tests of `nebula.broker.kafka.auth`."""
