"""Schemas: their parsers and rules, the registry's API in hand, and the registry in nodes."""
