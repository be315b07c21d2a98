"""Types of the messages' bodies, so that a misspelled field is found by mypy and not by a client.

A body is a plain dict; these classes cost nothing at run time. A key may be missing: fields come and go with versions,
and a field that a response leaves out gets its default. A class is named after its API, its direction and the field
that holds it: `FetchRequestPartitions`.

`make reference` generates this package from `nebula.wire.schemas`, module for module.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from nebula.wire.bodies.admin import *  # noqa: F403
    from nebula.wire.bodies.consumer_groups import *  # noqa: F403
    from nebula.wire.bodies.core import *  # noqa: F403
    from nebula.wire.bodies.describe import *  # noqa: F403
    from nebula.wire.bodies.groups import *  # noqa: F403
    from nebula.wire.bodies.login import *  # noqa: F403
    from nebula.wire.bodies.placement import *  # noqa: F403
    from nebula.wire.bodies.private import *  # noqa: F403
    from nebula.wire.bodies.records import *  # noqa: F403
    from nebula.wire.bodies.security import *  # noqa: F403
    from nebula.wire.bodies.share_groups import *  # noqa: F403
    from nebula.wire.bodies.streams_groups import *  # noqa: F403
    from nebula.wire.bodies.topics import *  # noqa: F403
    from nebula.wire.bodies.transactions import *  # noqa: F403
