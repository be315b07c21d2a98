"""Nebula's client library: three clients, over one core without I/O.

`NebulaClient` waits for answers and has a thread of its own. `Client` in `nebula.client.aio` is for asyncio; it uses the same thread.
`Client` in `nebula.client.deferred` returns Deferreds and runs on any Twisted reactor. All work with Nebula and with Apache Kafka.
`face` has their methods, once for all three. `nebula.errors` has the exceptions that they raise.
"""

from nebula.client.blocking import NebulaClient, Records
from nebula.client.core.acls import Acl, AclFilter
from nebula.client.core.admin import Config, PartitionInfo, TopicInfo
from nebula.client.core.batches import Published
from nebula.client.core.building import Message
from nebula.client.core.client import Consume, Node
from nebula.client.core.groups import GroupInfo, GroupRow, Lag, MemberInfo
from nebula.client.core.open_transactions import OpenTransaction
from nebula.client.core.settings import Settings

__all__ = [
    "Acl", "AclFilter", "Config", "Consume", "GroupInfo", "GroupRow", "Lag", "MemberInfo", "Message", "NebulaClient", "Node",
    "OpenTransaction", "PartitionInfo", "Published", "Records", "Settings", "TopicInfo",
]  # fmt: skip
