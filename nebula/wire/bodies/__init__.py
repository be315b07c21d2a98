"""Types of the messages' bodies, so that a misspelt field is found by mypy and not by a client.

A body is a plain dict; these classes cost nothing at run time. A key may be missing: fields come and go with versions, and what an answer
leaves out gets its default. A class is called after its call, its direction and the field that holds it: `FetchRequestPartitions`.

The modules are generated from `nebula.wire.schemas`, one for one: ``python -m nebula.wire.bodies``.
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
    from nebula.wire.bodies.records import *  # noqa: F403
    from nebula.wire.bodies.security import *  # noqa: F403
    from nebula.wire.bodies.share_groups import *  # noqa: F403
    from nebula.wire.bodies.streams_groups import *  # noqa: F403
    from nebula.wire.bodies.topics import *  # noqa: F403
    from nebula.wire.bodies.transactions import *  # noqa: F403
