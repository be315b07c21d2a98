"""Tests of the service, each with a real broker of its own: ``pytest examples/service``."""

from __future__ import annotations

import asyncio
from collections import Counter
from decimal import Decimal
from queue import Queue
from threading import Event
from typing import Any

from fastapi.testclient import TestClient
from shop import MAIL_TRIES, Config, Order, Receipt, create_app

from nebula.client import Message
from nebula.testing import Broker

WAIT_S = 60


def service(broker: Broker, **config: Any) -> TestClient:
    return TestClient(create_app(Config(broker.bootstrap, broker.registry_url, retry_s=0.01, **config)))


def place(http: TestClient, email: str = "ada@example.com") -> str:
    response = http.post("/orders", json={"email": email, "total": "19.90"})
    assert response.status_code == 202
    return str(response.json()["id"])


def first_record(broker: Broker, topic: str) -> Message:
    return next(broker.client(topic_wait=WAIT_S).consume(topic, timeout=WAIT_S))


def test_an_order_is_billed_and_mailed(nebula: Broker) -> None:
    mails: Queue[Receipt] = Queue()

    async def send_mail(receipt: Receipt) -> None:
        mails.put(receipt)

    with service(nebula, send_mail=send_mail) as http:
        assert http.post("/orders", json={"email": "ada@example.com", "total": "0.001"}).status_code == 422
        order = place(http)
        receipt = mails.get(timeout=WAIT_S)
        assert (str(receipt.order), receipt.total) == (order, Decimal("19.90"))
        assert http.get("/healthz").status_code == 200


def test_a_charge_is_retried_and_then_set_aside(nebula: Broker) -> None:
    tries: Counter[str] = Counter()

    async def charge(order: Order) -> None:
        tries[order.email] += 1
        if order.email == "never@example.com" or tries[order.email] == 1:
            raise ConnectionError("the payment provider is down")

    with service(nebula, charge=charge) as http:
        failed = place(http, "never@example.com")
        place(http, "later@example.com")
        assert first_record(nebula, "receipts").json(Receipt).email == "later@example.com"
        letter = first_record(nebula, "orders-dead")
    assert str(nebula.client().decode(letter, Order).id) == failed
    assert tries == {"never@example.com": 6, "later@example.com": 2}


def test_a_mail_is_retried_and_then_given_up(nebula: Broker) -> None:
    tries: list[Receipt] = []

    async def send_mail(receipt: Receipt) -> None:
        tries.append(receipt)
        raise ConnectionError("the mail server is down")

    with service(nebula, send_mail=send_mail) as http:
        place(http)
        assert tries == [first_record(nebula, "receipts-dead").json(Receipt)] * MAIL_TRIES


def test_a_stop_lets_a_handler_finish(nebula: Broker) -> None:
    charging = Event()

    async def charge(_order: Order) -> None:
        charging.set()
        await asyncio.sleep(0.3)

    with service(nebula, charge=charge, grace_s=WAIT_S) as http:
        place(http)
        assert charging.wait(WAIT_S)
    assert first_record(nebula, "receipts")
    assert sum(nebula.client().group_offsets("billing").values()) == 1


def test_an_unfinished_order_goes_to_the_next_instance(nebula: Broker) -> None:
    charging = Event()

    async def hang(_order: Order) -> None:
        charging.set()
        await asyncio.Future()

    with service(nebula, charge=hang, grace_s=0.01) as http:
        order = place(http)
        assert charging.wait(WAIT_S)
    with service(nebula):
        assert str(first_record(nebula, "receipts").json(Receipt).order) == order
