"""The places where a program of the last release's manual stops working on purpose. Empty the list after a release."""

from typing import NamedTuple


class Break(NamedTuple):
    """The page must fail as it was released, and pass after its upgrade step."""

    page: str
    old: str
    """A text in the page, or in the recorded output of its programs."""
    new: str
    """The text after the upgrade step."""
    note: str
    """Words of the line in `changes/` or in the changelog that tells users about the step."""
    example: str = ""
    """The file below `examples/` that has `old`, if the page only runs it."""


BREAKS: list[Break] = [
    Break(
        "docs/tests.md",
        "def test_old_orders_expire(nebula):\n",
        "def test_old_orders_expire(nebula):\n"
        '    nebula.client().create_topic("orders", configs={"retention.ms": 7 * 86_400_000})\n',
        "Topics without a `retention.ms` keep their records until every group has finished them",
    ),
    Break(
        "docs/security.md",
        "twistd -n nebula --id n1 --host 10.0.0.1\n",
        "nebula init data_n1\ntwistd -n nebula --id n1 --host 10.0.0.1\n",
        "A node without `--peers` founds a new secured cluster only after `nebula init DATA_DIR`",
    ),
    Break(
        "docs/examples.md",
        "send_mail=send_mail, retry_for=timedelta(seconds=1)",
        "send_mail=send_mail, retry_for=timedelta(minutes=1)",
        "A job that still raises `PauseQueue` after its `retry_for` becomes a dead letter",
        example="service/shop_test.py",
    ),
]
