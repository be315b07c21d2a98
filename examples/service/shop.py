"""A FastAPI service with a consumer group, a job queue with retries and dead letters, and a graceful stop.

POST /orders -> topic `orders` (Avro) -> group `billing` -> topic `receipts` (JSON) -> queue `mailers`

    nebula dev
    uvicorn --app-dir examples/service --factory shop:create_app
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from uuid import UUID, uuid4

from fastapi import FastAPI, HTTPException, Request
from pydantic import BaseModel, Field

from nebula.client import Message
from nebula.client.aio import Client, Records
from nebula.errors import ClientError, CommitFailed, TopicExists

log = logging.getLogger("shop")
ORDER_SCHEMA = Path(__file__).with_name("order.avsc").read_text()
MAX_DELIVERIES = 3


class Order(BaseModel):
    """A caller that repeats a request sends the same `id`."""

    id: UUID = Field(default_factory=uuid4)
    email: str = Field(min_length=3, max_length=254)
    total: Decimal = Field(gt=0, max_digits=12, decimal_places=2)


@dataclass
class Receipt:
    order: UUID
    email: str
    total: Decimal


async def log_charge(order: Order) -> None:
    log.warning("charging %s for order %s", order.total, order.id)


async def log_mail(receipt: Receipt) -> None:
    log.warning("mailing the receipt of order %s to %s", receipt.order, receipt.email)


@dataclass
class Config:
    brokers: str = field(default_factory=lambda: os.environ.get("NEBULA_BROKERS", "127.0.0.1:7001"))
    registry_url: str = field(default_factory=lambda: os.environ.get("NEBULA_REGISTRY", "http://127.0.0.1:8001"))
    charge: Callable[[Order], Awaitable[None]] = log_charge
    """Delivery is at-least-once, so this must be idempotent: use the order's id as the payment's key."""
    send_mail: Callable[[Receipt], Awaitable[None]] = log_mail
    retry_s: float = 1.0
    """The first pause before a retry. It doubles each time."""
    grace_s: float = 5.0
    """How long a stop waits for a running handler."""


class Worker:
    """Runs a handler for each record, in a task of its own."""

    def __init__(self, records: Records, handle: Callable[[Records, Message], Awaitable[None]]) -> None:
        self._records = records
        self._handle = handle
        self._busy = False
        self._stopping = False
        self.task = asyncio.create_task(self._run())

    async def _run(self) -> None:
        try:
            async with self._records as records:
                async for record in records:
                    self._busy = True
                    await self._handle(records, record)
                    if self._stopping:
                        await records.commit()  # closing alone would have this record delivered again
                        return
                    self._busy = False
        except Exception:
            log.exception("a worker has failed, so /healthz fails from now on")

    async def stop(self, grace_s: float) -> None:
        """Let a running handler finish. If it takes too long it is cancelled, and its record goes to another instance."""
        self._stopping = True
        if self._busy:
            await asyncio.wait([self.task], timeout=grace_s)
        self.task.cancel()
        await asyncio.wait([self.task])


class Shop:
    """The handlers of the two consumers."""

    def __init__(self, client: Client, config: Config) -> None:
        self._client = client
        self._config = config

    async def set_up(self) -> None:
        """Create the topics, and configure the queue. In production, a deployment step would do this."""
        for topic, configs in (
            ("orders", {}),
            ("receipts", {}),
            ("dlq.receipts", {"errors.deadletterqueue.group.enable": True}),
        ):
            with suppress(TopicExists):
                await self._client.create_topic(topic, configs=configs)
        await self._client.alter_group_configs(
            "mailers",
            {
                "share.delivery.count.limit": MAX_DELIVERIES,
                "errors.deadletterqueue.topic.name": "dlq.receipts",
                "errors.deadletterqueue.copy.record.enable": True,
            },
        )

    async def bill(self, _orders: Records, record: Message) -> None:
        """A customer's orders are billed in order, so a failing one is retried in place. Then it goes to `orders-dead`."""
        async with self._client.dead_letters(record, pause=self._config.retry_s):
            order: Order = await self._client.decode(record, Order)
            await self._config.charge(order)
            await self._client.publish("receipts", None, Receipt(order.id, order.email, order.total))

    async def mail(self, jobs: Records, job: Message) -> None:
        """Mails are independent, so a failing one waits in the broker while others go out. Then it goes to `dlq.receipts`."""
        with suppress(CommitFailed):  # the job has gone to another worker meanwhile
            try:
                await self._config.send_mail(job.json(Receipt))
            except ValueError:
                log.exception("a receipt is invalid")
                await jobs.reject(job)
            except OSError as error:
                log.warning("a mail was not sent: %s", error)
                await jobs.release(job, delay=self._config.retry_s * 2 ** ((job.deliveries or 1) - 1))


def create_app(config: Config | None = None) -> FastAPI:
    config = config or Config()

    @asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncIterator[None]:
        async with Client(config.brokers, registry_url=config.registry_url) as client:
            shop = Shop(client, config)
            await shop.set_up()
            app.state.client = client
            app.state.encode = await client.serializer("orders-value", ORDER_SCHEMA)
            app.state.workers = workers = [
                Worker(client.consume("orders", group="billing", protocol="consumer"), shop.bill),
                Worker(client.consume("receipts", group="mailers", protocol="share"), shop.mail),
            ]
            try:
                yield  # until uvicorn gets SIGTERM, and has finished its requests
            finally:
                await asyncio.gather(*(worker.stop(config.grace_s) for worker in workers))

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
        if any(worker.task.done() for worker in request.app.state.workers):
            raise HTTPException(503, "A worker has failed.")
        return "ok"

    return app
