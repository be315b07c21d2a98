"""All parsers that strangers reach, by name."""

from __future__ import annotations

from tests.fuzzing.logins import LOGINS
from tests.fuzzing.schemas import SCHEMAS
from tests.fuzzing.served import SERVED
from tests.fuzzing.site import SITE
from tests.fuzzing.wire import WIRE

PARSERS = {**WIRE, **LOGINS, **SERVED, **SITE, **SCHEMAS}
