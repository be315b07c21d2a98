"""All parsers that untrusted or corrupt bytes reach, by name."""

from tests.support.fuzzing.journal import JOURNAL
from tests.support.fuzzing.logins import LOGINS
from tests.support.fuzzing.schemas import SCHEMAS
from tests.support.fuzzing.served import SERVED
from tests.support.fuzzing.site import SITE
from tests.support.fuzzing.wire import WIRE

PARSERS = {**WIRE, **LOGINS, **SERVED, **SITE, **SCHEMAS, **JOURNAL}
