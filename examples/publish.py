"""Publish a record, or one for each line of standard input. Prints partition and offset of each once a majority has it.

python examples/publish.py "Hello, Nebula!" --key key1
seq 100 | python examples/publish.py --topic numbers
"""

import sys

from flags import flags

from nebula.client import NebulaClient
from nebula.errors import ClientError


def main() -> int:
    parser = flags(__doc__)
    parser.add_argument(
        "value", nargs="?", help="the record's value; without it, each line of standard input is a record"
    )
    parser.add_argument("-k", "--key", help="the record's key; records with the same key go to the same partition")
    ask = parser.parse_args()
    values = [ask.value] if ask.value is not None else (line.rstrip("\n") for line in sys.stdin)
    try:
        with NebulaClient.at(ask.brokers, timeout=ask.timeout) as client:
            for value in values:
                where = client.publish(ask.topic, ask.key, value)
                print(f"{ask.topic} partition {where['partition']} offset {where['offset']}")
    except ClientError as error:
        print(error, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
