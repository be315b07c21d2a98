"""Show which node leads the cluster, and which leads each partition of a topic.
With --watch you can see a fail-over happen.

python examples/leader.py --topic alerts
python examples/leader.py --topic alerts --watch 0.5
"""

import sys
import time

from flags import flags

from nebula.client import NebulaClient
from nebula.errors import ClientError


def show(client: NebulaClient, topic: str) -> None:
    node = client.leader()
    print(f"cluster\tnode {node.id} at {node.host}:{node.port}")
    nodes = {each.id: each for each in client.nodes()}
    for row in client.describe_topic(topic, offsets=False).partitions:
        led = nodes.get(row.leader)
        where = f"node {led.id} at {led.host}:{led.port}" if led is not None else "nobody right now"
        print(f"{topic}-{row.partition}\t{where}\tterm {row.term}", flush=True)


def main() -> int:
    parser = flags(__doc__)
    parser.add_argument("--watch", type=float, metavar="S", help="show it every S seconds, until Ctrl-C")
    ask = parser.parse_args()
    try:
        with NebulaClient.at(ask.brokers, timeout=ask.timeout) as client:
            show(client, ask.topic)
            while ask.watch:
                time.sleep(ask.watch)
                show(client, ask.topic)
    except ClientError as error:
        print(error, file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        pass
    return 0


if __name__ == "__main__":
    sys.exit(main())
