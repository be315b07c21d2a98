"""A transactional outbox: an event is published if, and only if, its database transaction commits.

- Several relays take turns under an advisory lock, so each account's events stay in order.
- If a relay crashes between publishing and deleting, another one publishes those events again.
- A request's trace context is stored in the row, so the consumer's span belongs to that trace.
- While the database is unavailable, the relay waits. The consumer exits, and resumes at that event when restarted.
- If the broker refuses an event, the relay exits, and the row stays. Correct the row or the topic, and restart it.
- The relay waits for each acknowledgement, so the produce latency limits its rate. `publish_many` is faster, but an
  event can then overtake one that has failed.

--database defaults to DATABASE_URL, such as postgresql+psycopg:///shop, and --brokers to NEBULA_BROKERS.
"""

import argparse
import logging
import os
import time
from functools import partial
from typing import Any
from uuid import UUID, uuid4

from opentelemetry import propagate
from sqlalchemy import JSON, BigInteger, Engine, create_engine, func, select, text
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.exc import DBAPIError, OperationalError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from nebula.client import Message, NebulaClient
from nebula.errors import ClientError, DeliveryError

TOPIC = "deposits"
RELAY_LOCK = 0x6F7574626F78
"""The key of the relays' advisory lock: any number that the application does not use otherwise."""
BATCH_EVENTS = 100
IDLE_S, RETRY_S = 0.1, 1.0
log = logging.getLogger("outbox")


class Base(DeclarativeBase):
    """The example's tables."""


class Account(Base):
    """The application's own data."""

    __tablename__ = "accounts"
    name: Mapped[str] = mapped_column(primary_key=True)
    cents: Mapped[int] = mapped_column(BigInteger)


class OutboxEvent(Base):
    """An event that is not known to be published."""

    __tablename__ = "outbox"
    id: Mapped[int] = mapped_column(BigInteger, primary_key=True)
    topic: Mapped[str]
    key: Mapped[str]
    value: Mapped[dict[str, Any]] = mapped_column(JSON)
    headers: Mapped[dict[str, str]] = mapped_column(JSON)


class LedgerEntry(Base):
    """The consumer's data. The event's ID is its primary key, so a duplicate has no effect."""

    __tablename__ = "ledger"
    event_id: Mapped[UUID] = mapped_column(primary_key=True)
    account: Mapped[str]
    cents: Mapped[int] = mapped_column(BigInteger)


def add_event(session: Session, topic: str, key: str, value: dict[str, Any]) -> None:
    """Add an event to the session's transaction, with a unique ID and the context of the current trace."""
    headers = {"event-id": str(uuid4())}
    propagate.inject(headers)
    session.add(OutboxEvent(topic=topic, key=key, value=value, headers=headers))


def deposit(session: Session, account: str, cents: int) -> None:
    """Handle a request. The account's row is locked first,
    so its events get their IDs in the order of their commits."""
    upsert = insert(Account).values(name=account, cents=cents)
    upsert = upsert.on_conflict_do_update(index_elements=[Account.name], set_={"cents": Account.cents + cents})
    balance = session.scalar(upsert.returning(Account.cents))
    add_event(session, TOPIC, account, {"account": account, "cents": cents, "balance": balance})


def relay_batch(engine: Engine, client: NebulaClient) -> int:
    """Publish and delete the oldest events, and return their number.
    After a crash, another relay publishes them again."""
    with Session(engine) as session, session.begin():
        # A relay that hangs, or whose machine is lost, must not keep the lock.
        session.execute(text("SET LOCAL idle_in_transaction_session_timeout = '60s'"))
        # Relays take turns. With SKIP LOCKED, a key's later event could overtake an earlier one.
        session.execute(select(func.pg_advisory_xact_lock(RELAY_LOCK)))
        events = session.scalars(select(OutboxEvent).order_by(OutboxEvent.id).limit(BATCH_EVENTS)).all()
        for event in events:  # one at a time, so that no event passes one that has failed
            client.publish(event.topic, event.key, event.value, headers=event.headers)
            session.delete(event)
        return len(events)


def is_outage(error: ClientError | DBAPIError) -> bool:
    if isinstance(error, ClientError):
        return error.retriable or isinstance(error, DeliveryError)
    return error.connection_invalidated or isinstance(error, OperationalError)


def relay(engine: Engine, client: NebulaClient) -> None:
    """Relay events forever, through outages.
    An event that the broker refuses stops the relay, and stays in the outbox."""
    while True:
        try:
            if not relay_batch(engine, client):
                time.sleep(IDLE_S)
        except (ClientError, DBAPIError) as error:
            if not is_outage(error):
                raise
            log.warning("the relay will try again: %s", error)
            time.sleep(RETRY_S)


def book(engine: Engine, record: Message) -> None:
    """Enter a deposit in the ledger once, however often its event arrives."""
    event, event_id = record.json(), UUID(dict(record.headers)["event-id"].decode())
    entry = insert(LedgerEntry).values(event_id=event_id, account=event["account"], cents=event["cents"])
    with engine.begin() as connection:
        connection.execute(entry.on_conflict_do_nothing())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--database", default=os.environ.get("DATABASE_URL"), required="DATABASE_URL" not in os.environ)
    parser.add_argument("--brokers", default=os.environ.get("NEBULA_BROKERS"))
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("init", help="create the tables")
    commands.add_parser("relay", help="publish the events of the outbox")
    commands.add_parser("book", help="consume the events into the ledger")
    request = commands.add_parser("deposit", help="change an account, and add an event to the outbox")
    request.add_argument("account")
    request.add_argument("cents", type=int)
    arguments = parser.parse_args()
    engine = create_engine(arguments.database)
    if arguments.command == "init":
        Base.metadata.create_all(engine)
    elif arguments.command == "deposit":
        with Session(engine) as session, session.begin():
            deposit(session, arguments.account, arguments.cents)
    else:
        with NebulaClient(arguments.brokers, tracing=True) as client:
            if arguments.command == "relay":
                relay(engine, client)
            else:
                # Only a malformed event is a dead letter.
                # A database error stops the consumer, and the event stays uncommitted.
                client.run(partial(book, engine), TOPIC, group="ledger", errors=(KeyError, TypeError, ValueError))


if __name__ == "__main__":
    main()
