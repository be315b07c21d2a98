"""Flags that all examples share."""

import argparse
import os

BROKERS = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"


def flags(what: str, topic: str = "alerts") -> argparse.ArgumentParser:
    """A parser with the flags that every example has."""
    parser = argparse.ArgumentParser(description=what, formatter_class=argparse.RawDescriptionHelpFormatter)
    brokers = os.environ.get("NEBULA_BROKERS", BROKERS)
    parser.add_argument(
        "-b", "--brokers", default=brokers, metavar="HOST:PORT,…", help="addresses of one or more nodes (%(default)s)"
    )
    parser.add_argument("-t", "--topic", default=topic, help="(%(default)s)")
    parser.add_argument(
        "--timeout", type=float, default=30.0, metavar="S", help="timeout of each call in seconds (%(default)s)"
    )
    return parser
