"""The judge of storms."""
