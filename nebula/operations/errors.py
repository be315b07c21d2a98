"""The failure of a procedure."""


class OperationFailed(Exception):
    """A procedure was refused, or has not finished. The message states the reason, and what to do."""
