"""The fields of `identity.json`."""

from typing import Any


def current_identity(stored: dict[str, Any]) -> dict[str, Any]:
    """Add the fields that releases up to 0.2.0 did not write. A cluster that was secured then requires a login."""
    is_secured = stored.get("secured", False)
    return {"secured": is_secured, "guarded": is_secured, "token": "", "founded": 0, "level": 1} | stored
