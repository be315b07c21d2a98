"""Tests of the shop, each with a real broker of its own: ``pytest examples/service``."""

import asyncio
import time
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from queue import Queue
from threading import Event
from typing import Any

import pytest
from fastapi.testclient import TestClient
from shop import OWNER, Config, Mail, Order, RateLimited, create_app

from nebula.client import Message
from nebula.testing import Broker

WAIT_S = 60
OUTAGE_S = 60


@pytest.fixture
def mails() -> Queue[Mail]:
    return Queue()


@pytest.fixture
def config(nebula: Broker, tmp_path: Path, mails: Queue[Mail]) -> Config:
    async def send_mail(mail: Mail) -> None:
        mails.put(mail)

    database, max_pause = tmp_path / "shop.sqlite3", timedelta(seconds=3)
    return Config(nebula.bootstrap, nebula.registry_url, database, send_mail=send_mail, max_pause=max_pause)


def service(config: Config, **changes: Any) -> TestClient:
    return TestClient(create_app(replace(config, **changes)))


def place(http: TestClient, email: str = "ada@example.com") -> str:
    response = http.post("/orders", json={"email": email, "total": "19.90"})
    assert response.status_code == 202
    return str(response.json()["id"])


def first_record(broker: Broker, topic: str) -> Message:
    return next(broker.client(topic_wait=WAIT_S).consume(topic, timeout=WAIT_S))


def test_an_order_is_billed_mailed_and_reported(nebula: Broker, config: Config, mails: Queue[Mail]) -> None:
    with service(config) as http:
        assert http.post("/orders", json={"email": "ada@example.com", "total": "0.001"}).status_code == 422
        order = place(http)
        assert mails.get(timeout=WAIT_S) == Mail(order, "ada@example.com", "You paid 19.90.")
        nebula.advance(hours=25)
        summary = mails.get(timeout=WAIT_S)
        assert (summary.to, summary.text) == (OWNER, "Orders: 1. Revenue: 19.90.")
        assert http.get("/healthz").status_code == 200


def test_the_database_is_away_for_a_minute(nebula: Broker, config: Config, mails: Queue[Mail]) -> None:
    """Orders keep arriving and wait in their worker, and a mail waits in the broker."""
    away, expected = config.database.with_suffix(".away"), ["welcome"]
    with service(config) as http:
        config.database.rename(away)
        nebula.client().publish("receipts", None, Mail("welcome", "bob@example.com", "Welcome."))
        for number in range(OUTAGE_S):
            expected.append(place(http, f"customer{number % 3}@example.com"))
            time.sleep(1)
        assert (mails.empty(), http.get("/healthz").status_code) == (True, 200)
        away.rename(config.database)
        received = {mails.get(timeout=WAIT_S).id for _ in expected}
    assert received == set(expected)
    assert [name for name in nebula.client().topics() if name.endswith("-dead")] == []


def test_a_charge_is_retried_and_then_set_aside(
    nebula: Broker, config: Config, mails: Queue[Mail], caplog: pytest.LogCaptureFixture
) -> None:
    async def charge(order: Order) -> None:
        if order.email == "never@example.com":
            raise ConnectionError("the payment provider is down")

    with service(config, charge=charge, retry_for=timedelta(seconds=1)) as http:
        failed, other = place(http, "never@example.com"), place(http)
        assert mails.get(timeout=WAIT_S).id == other
        letter = first_record(nebula, "orders-dead")
    assert str(nebula.client().decode(letter, Order).id) == failed
    assert [each.exc_info[0] for each in caplog.records if each.exc_info] == [ConnectionError]


def test_a_rate_limit_only_postpones_a_mail(nebula: Broker, config: Config, mails: Queue[Mail]) -> None:
    limits = [0.2] * 10

    async def send_mail(mail: Mail) -> None:
        if limits:
            raise RateLimited(limits.pop())
        mails.put(mail)

    with service(config, send_mail=send_mail) as http:
        order = place(http)
        assert mails.get(timeout=WAIT_S).id == order


def test_a_stop_lets_a_handler_finish(nebula: Broker, config: Config) -> None:
    charging = Event()

    async def charge(_order: Order) -> None:
        charging.set()
        await asyncio.sleep(0.3)

    with service(config, charge=charge, grace_s=WAIT_S) as http:
        place(http)
        assert charging.wait(WAIT_S)
    assert first_record(nebula, "receipts")
    assert sum(nebula.client().group_offsets("billing").values()) == 1


def test_an_unfinished_order_goes_to_the_next_instance(config: Config, mails: Queue[Mail]) -> None:
    charging = Event()

    async def hang(_order: Order) -> None:
        charging.set()
        await asyncio.Future()

    with service(config, charge=hang, grace_s=0.01) as http:
        order = place(http)
        assert charging.wait(WAIT_S)
    with service(config):
        assert mails.get(timeout=WAIT_S).id == order
