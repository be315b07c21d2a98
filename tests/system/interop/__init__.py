"""Kafka's clients and tools against real nodes."""
