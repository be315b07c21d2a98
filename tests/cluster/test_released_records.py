"""The records of internal topics, byte for byte as released versions wrote them."""

from ast import literal_eval
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.groups import records as groups
from nebula.cluster.groups.assigned.records import RecordName
from nebula.cluster.groups.consumer import ConsumerGroup
from nebula.cluster.groups.share import ShareGroup
from nebula.cluster.groups.streams import StreamsGroup
from nebula.cluster.shares import StoredSpan
from nebula.cluster.shares import records as shares
from nebula.cluster.transactions import records as transactions
from nebula.cluster.transactions.transitions import Transaction, TransactionStatus
from nebula.model import DecodeError

TIER = "quick"

TOPIC_ID = b"T" * 16
MEMBER = {
    "member_id": "s6", "group_instance_id": "s7", "client_id": "s8", "client_host": "s9", "rebalance_timeout": 10,
    "session_timeout": 11, "subscription": b"b12", "assignment": b"b13",
}  # fmt: skip
GROUP = {
    "protocol_type": "s1",
    "generation": 2,
    "protocol": "s3",
    "leader": "s4",
    "current_state_timestamp": 5,
    "members": [MEMBER],
}
OPEN = {
    "producer_id": 1, "epoch": 2, "timeout_ms": 3, "status": TransactionStatus(1), "partitions": frozenset({("t", 4)}),
    "changed_ms": 5, "started_ms": 6,
}  # fmt: skip
RECORDS = (
    (lambda key: groups.offset_key(*key), groups.read_key, ("g", "t", 3), "000100016700017400000003"),
    (lambda key: groups.group_key(*key), groups.read_key, ("g",), "0002000167"),
    (groups.offset_value, groups.read_offset, groups.Committed(7, 2, "m", 99),
     "000300000000000000070000000200016d0000000000000063"),
    (
        groups.offset_value, groups.read_offset, groups.Committed(7, 2, "m", 99, TOPIC_ID),
        "0004000000000000000700000002026d000000000000006301001054545454545454545454545454545454",
    ),
    (
        groups.group_value, groups.read_group, GROUP,
        "000300027331000000020002733300027334000000000000000500000001000273360002733700027338000273390000000a0000000b"
        "0000000362313200000003623133",
    ),
    (shares.state_key, shares.read_key, shares.ShareKey("g", TOPIC_ID.hex(), 3),
     "00000001675454545454545454545454545454545400000003"),
    (
        shares.state_value, shares.read_value, shares.ShareState(1, 2, 3, 4, 5, (StoredSpan(6, 8, 2, 1),), 9, 10),
        "000000000003000000010000000200000000000000040000000000000009000000000000000a020000000000000006000000000000000702"
        "00010001000400000005",
    ),
    (transactions.transaction_key, transactions.read_key, "x", "0000000178"),
    (
        transactions.transaction_value, transactions.read_value,
        Transaction(**OPEN, previous_id=7, next_id=8, last_epoch=9),
        "0001000000000000000100020000000301020274020000000400000000000000000500000000000000060300080000000000000007010800"
        "0000000000000840020009",
    ),
    (
        None, transactions.read_value, Transaction(**OPEN),
        "000000000000000000010002000000030100000001000174000000010000000400000000000000050000000000000006",
    ),
)  # fmt: skip
"""How it is written (None: only others write it), how it is read, what it says, and its bytes."""


class ReleasedRecordsTests(SynchronousTestCase):
    """If one of these failed, a node would not read the logs of the release before,
    or that one not ours during an upgrade."""

    def test_offsets_states_and_transactions(self) -> None:
        """If this failed, committed offsets, classic groups,
        share groups' states or transactions would have another format."""
        for write, read, meaning, text in RECORDS:
            data = bytes.fromhex(text)
            self.assertEqual(read(data), meaning)
            if write is not None:
                self.assertEqual(write(meaning).hex(), text)
            for size in range(len(data)):
                self.assertRaises(DecodeError, read, data[:size])

    def test_groups_whose_coordinator_assigns(self) -> None:
        """If this failed, a record of a consumer, share or streams group would have another format."""
        kinds = {"consumer": ConsumerGroup, "share": ShareGroup, "streams": StreamsGroup}
        rows = Path(__file__).with_name("released_group_records.txt").read_text().splitlines()[1:]
        self.assertEqual(len(rows), 18)
        for kind, number, key, value, body in (row.split(" ", 4) for row in rows):
            formats, name = kinds[kind].records, RecordName(int(number), "m")
            self.assertEqual(formats.encode_key("g", name).hex(), key)
            self.assertIn(formats.decode_key(bytes.fromhex(key)), [("g", name), ("g", RecordName(name.kind))])
            self.assertEqual(formats.encode_value(name.kind, literal_eval(body)).hex(), value)
            self.assertEqual(formats.decode_value(name.kind, bytes.fromhex(value)), literal_eval(body))
