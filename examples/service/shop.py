"""A small shop that keeps taking orders while its database is down, and catches up afterwards.

POST /orders -> topic `orders` (Avro) -> group `billing` -> topic `receipts`  -> queue `mailers`, first
each night   -> topic `reports` -> queue `reporters`     -> topic `summaries` -> queue `mailers`, second

    nebula dev
    uvicorn --app-dir examples/service --factory shop:create_app
"""

import asyncio
import logging
import os
import sqlite3
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

from fastapi import FastAPI, HTTPException, Request
from pydantic import BaseModel, Field

from nebula.client import Message, PauseQueue
from nebula.client.aio import Client
from nebula.errors import ClientError, TopicExists

log = logging.getLogger("shop")
database: ContextVar[sqlite3.Connection] = ContextVar("database")
"""The connection of the current attempt."""
ORDER_SCHEMA = Path(__file__).with_name("order.avsc").read_text()
TABLES = """
    CREATE TABLE IF NOT EXISTS orders (id TEXT PRIMARY KEY, cents INTEGER NOT NULL);
    CREATE TABLE IF NOT EXISTS sent_mails (id TEXT PRIMARY KEY);
"""
OWNER = "owner@example.com"


class Order(BaseModel):
    """A caller that repeats a request sends the same `id`."""

    id: UUID = Field(default_factory=uuid4)
    email: str = Field(min_length=3, max_length=254)
    total: Decimal = Field(gt=0, max_digits=12, decimal_places=2)


@dataclass
class Mail:
    id: str
    to: str
    text: str


class RateLimited(Exception):
    """The mail server accepts no mail for some seconds."""

    def __init__(self, seconds: float) -> None:
        super().__init__(seconds)
        self.seconds = seconds


async def log_charge(order: Order) -> None:
    log.warning("charging %s for order %s", order.total, order.id)


async def log_mail(mail: Mail) -> None:
    log.warning("mailing %r to %s", mail.text, mail.to)


@dataclass
class Config:
    brokers: str = field(default_factory=lambda: os.environ.get("NEBULA_BROKERS", "127.0.0.1:7001"))
    registry_url: str = field(default_factory=lambda: os.environ.get("NEBULA_REGISTRY", "http://127.0.0.1:8001"))
    database: Path = field(default_factory=lambda: Path(os.environ.get("SHOP_DATABASE", "shop.sqlite3")))
    charge: Callable[[Order], Awaitable[None]] = log_charge
    """Delivery is at-least-once, so this must be idempotent: use the order's id as the payment's key."""
    send_mail: Callable[[Mail], Awaitable[None]] = log_mail
    retry_for: timedelta = timedelta(hours=6)
    """The longest outage that makes no dead letter."""
    max_pause: timedelta = timedelta(minutes=1)
    grace_s: float = 5.0
    """How long a stop waits for running handlers."""


class Shop:
    """The three workers. Each handler may get its record twice, so each is idempotent."""

    def __init__(self, client: Client, config: Config) -> None:
        self._client = client
        self._config = config

    async def set_up(self) -> None:
        """Create the tables, the topics and the nightly schedule. Every instance may do this when it starts."""
        with closing(sqlite3.connect(self._config.database)) as connection:
            connection.executescript(TABLES)
        for topic in ("orders", "receipts", "reports", "summaries"):
            with suppress(TopicExists):
                await self._client.create_topic(topic)
        await self._client.publish("reports", None, {}, cron="0 3 * * *", zone="Europe/Berlin", schedule_id="nightly")

    @contextmanager
    def connected(self, _record: Message) -> Iterator[None]:
        """Give an attempt a connection of its own, so that none keeps a broken one. SQLite stands in for a server."""
        address = f"{self._config.database.absolute().as_uri()}?mode=rw"
        with closing(sqlite3.connect(address, uri=True, isolation_level=None)) as connection:
            database.set(connection)
            yield

    async def bill(self, order: Order) -> None:
        await self._config.charge(order)
        database.get().execute("INSERT OR IGNORE INTO orders VALUES (?, ?)", (str(order.id), int(order.total * 100)))
        await self._client.publish("receipts", order.id, Mail(str(order.id), order.email, f"You paid {order.total}."))

    async def report(self, job: Message) -> None:
        orders, cents = database.get().execute("SELECT count(*), coalesce(sum(cents), 0) FROM orders").fetchone()
        text = f"Orders: {orders}. Revenue: {Decimal(cents) / 100:.2f}."
        await self._client.publish("summaries", None, Mail(f"summary-{job.timestamp}", OWNER, text))

    async def mail(self, mail: Mail) -> None:
        if database.get().execute("SELECT 1 FROM sent_mails WHERE id = ?", (mail.id,)).fetchone():
            return
        try:
            await self._config.send_mail(mail)
        except RateLimited as limit:
            raise PauseQueue(limit.seconds) from limit  # the provider would refuse the other mails too
        database.get().execute("INSERT OR IGNORE INTO sent_mails VALUES (?)", (mail.id,))

    def start_workers(self) -> list[asyncio.Task[None]]:
        """A customer's orders are billed one after the other, so a failing one holds back that customer's later ones.
        Mails and reports are independent, so a failing one waits in the broker, and delays no other."""
        client, config = self._client, self._config
        common: dict[str, Any] = {
            "retry_for": config.retry_for,
            "max_pause": config.max_pause,
            "time_limit": timedelta(minutes=1),
            "around_attempt": self.connected,
            "stop_timeout": config.grace_s,
        }
        runs = (
            client.run(self.bill, "orders", group="billing", protocol="consumer", into=Order, concurrency=32, **common),
            client.run(self.report, "reports", group="reporters", protocol="share", **common),
            client.run(
                self.mail,
                ["receipts", "summaries"],
                group="mailers",
                protocol="share",
                topic_order="strict",
                into=Mail,
                concurrency=8,
                **common,
            ),
        )
        workers = [asyncio.create_task(each) for each in runs]
        for worker in workers:
            worker.add_done_callback(log_failure)
        return workers


def log_failure(worker: asyncio.Task[None]) -> None:
    if not worker.cancelled() and (error := worker.exception()) is not None:
        log.error("a worker has failed, so /healthz fails from now on", exc_info=error)


def create_app(config: Config | None = None) -> FastAPI:
    config = config or Config()

    @asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncIterator[None]:
        async with Client(config.brokers, registry_url=config.registry_url) as client:
            shop = Shop(client, config)
            await shop.set_up()
            app.state.client = client
            app.state.encode = await client.serializer("orders-value", ORDER_SCHEMA)
            app.state.workers = shop.start_workers()
            # until uvicorn gets SIGTERM, and has finished its requests. Closing the client then stops the workers
            yield

    app = FastAPI(lifespan=lifespan)

    @app.post("/orders", status_code=202)
    async def place_order(order: Order, request: Request) -> Order:
        """Responds once a quorum has the order on disk."""
        client: Client = request.app.state.client
        try:
            await client.publish("orders", order.email, request.app.state.encode(order))
        except ClientError as error:
            log.error("order %s was not acknowledged: %s", order.id, error)
            raise HTTPException(503, f"Repeat the request with the id {order.id}.") from error
        return order

    @app.get("/healthz")
    async def health(request: Request) -> str:
        if any(worker.done() for worker in request.app.state.workers):
            raise HTTPException(503, "A worker has failed.")
        return "ok"

    return app
