"""The jobs of a worker on a queue."""
