"""All parsers that untrusted or corrupt bytes reach, by name."""

from __future__ import annotations

from tests.fuzzing.journal import JOURNAL
from tests.fuzzing.logins import LOGINS
from tests.fuzzing.schemas import SCHEMAS
from tests.fuzzing.served import SERVED
from tests.fuzzing.site import SITE
from tests.fuzzing.wire import WIRE

PARSERS = {**WIRE, **LOGINS, **SERVED, **SITE, **SCHEMAS, **JOURNAL}
