"""Tests of the services that every node has. `tests.broker.test_node_lifecycle` runs them together."""
