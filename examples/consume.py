"""Print the records of a topic or of one partition, alone or as a member of a group that remembers how far it has read.

python examples/consume.py --from earliest -n 10
python examples/consume.py --partition 0 --from 42
python examples/consume.py --group mailers
python examples/consume.py --group workers --protocol share
"""

import sys
from itertools import islice

from flags import flags

from nebula.client import NebulaClient
from nebula.errors import ClientError


def start(text: str) -> int | str:
    return int(text) if text.isdigit() else text


def main() -> int:
    parser = flags(__doc__)
    parser.add_argument("-p", "--partition", type=int, help="read only this partition")
    parser.add_argument(
        "-f",
        "--from",
        dest="start",
        type=start,
        default="earliest",
        metavar="PLACE",
        help="where to begin: an offset, earliest, latest or @MILLISECONDS (%(default)s)",
    )
    parser.add_argument("-g", "--group", help="read as a member of this group, from its committed offsets, and commit")
    parser.add_argument(
        "--protocol",
        choices=["classic", "consumer", "share"],
        default="classic",
        help="consumer: the cluster assigns the group's partitions; share: the group is a queue (%(default)s)",
    )
    parser.add_argument("-n", "--count", type=int, help="stop after this many records")
    parser.add_argument("-e", "--end", action="store_true", help="stop at the topic's present end")
    parser.add_argument("--idle", type=float, metavar="S", help="stop after this many seconds without a record")
    ask = parser.parse_args()
    try:
        with (
            NebulaClient.at(ask.brokers, timeout=ask.timeout) as client,
            client.consume(
                ask.topic,
                ask.partition,
                ask.start,
                group=ask.group,
                protocol=ask.protocol,
                timeout=ask.idle,
                until_end=ask.end,
            ) as records,
        ):
            for record in islice(records, ask.count):
                key, value = (part.decode(errors="replace") if part is not None else "" for part in record[4:6])
                print(f"{record.partition}\t{record.offset}\t{key}\t{value}", flush=True)
            if ask.group:
                records.commit()  # closing does not commit the last record: it might be unfinished
    except ClientError as error:
        print(error, file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        pass
    return 0


if __name__ == "__main__":
    sys.exit(main())
