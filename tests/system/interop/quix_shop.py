"""A Quix Streams application: it sums each customer's orders by the minute, and adds the customer's city to each order.

python quix_shop.py BOOTSTRAP STATE_DIRECTORY
"""

import sys

from quixstreams import Application
from quixstreams.dataframe.windows import Sum


def main(bootstrap, state_directory):
    app = Application(
        broker_address=bootstrap,
        consumer_group="shop",
        auto_offset_reset="earliest",
        processing_guarantee="exactly-once",
        commit_interval=0.2,
        state_dir=state_directory,
    )
    orders, customers = (app.dataframe(app.topic(name)) for name in ("orders", "customers"))
    orders.join_asof(customers).to_topic(app.topic("deliveries"))
    orders.tumbling_window(duration_ms=60_000).agg(total=Sum("amount")).final().to_topic(app.topic("totals"))
    app.run()


if __name__ == "__main__":
    main(*sys.argv[1:])
