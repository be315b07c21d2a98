"""The kernel in C and the one in Python."""
