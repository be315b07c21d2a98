"""Ordinary tests of the applications. All pass, until they are run with faults:

pytest examples/faults --nebula-faults=20
"""

import logging
from threading import Event, Thread

import applications
import pytest
from libraries import ConfluentKafka, PythonClient

ORDERS = [{"id": number, "amount": 10 * number} for number in (1, 2, 3)]


@pytest.fixture(params=[PythonClient, ConfluentKafka], ids=["python", "confluent"])
def library(request):
    return request.param


def versions(name):
    """Run a test with the application that has the bug, and with the corrected one."""
    both = [getattr(applications, name), getattr(applications, f"{name}_corrected")]
    return pytest.mark.parametrize("application", both, ids=["buggy", "corrected"])


def process_orders(nebula, library, application, group):
    """Run an application until its group has consumed the orders, and restart it if it raises. Return its database."""
    client, database, stopping = nebula.client(), {}, Event()
    for topic in ("orders", "shipments", "invoices"):
        client.create_topic(topic, 1)
    client.publish_many("orders", [(None, order) for order in ORDERS])

    def supervise():
        while not stopping.is_set():
            try:
                with library(nebula.bootstrap, stopping) as kafka:
                    application(kafka, database)
            except Exception as error:
                logging.warning("the application is restarted after %r", error)
                stopping.wait(0.05)

    supervisor = Thread(target=supervise, daemon=True)
    supervisor.start()
    try:
        nebula.wait_until_consumed(group)
    finally:
        stopping.set()
        supervisor.join()
    return database


def stored(nebula, topic):
    return [record.json() for record in nebula.client().consume(topic, until_end=True)]


@versions("charge")
def test_orders_are_charged(nebula, library, application):
    assert process_orders(nebula, library, application, "billing")["charged"] == 60


@versions("ship")
def test_orders_are_shipped(nebula, library, application):
    process_orders(nebula, library, application, "shipping")
    nebula.wait_until_consumed("shipping")  # and until the last transaction is visible
    assert set(stored(nebula, "shipments")) == {1, 2, 3}


@versions("take_orders")
def test_orders_are_stored(nebula, library, application):
    nebula.client().create_topic("orders", 1)
    with library(nebula.bootstrap, Event()) as kafka:
        application(kafka, ORDERS)
    assert stored(nebula, "orders") == ORDERS


@versions("count")
def test_orders_are_counted(nebula, library, application):
    assert process_orders(nebula, library, application, "statistics")["total"] == 60


@versions("invoice")
def test_orders_are_invoiced(nebula, library, application):
    process_orders(nebula, library, application, "invoicing")
    assert stored(nebula, "invoices") == [1, 2, 3]


@versions("mail")
def test_orders_are_confirmed(nebula, library, application):
    nebula.client().alter_group_configs("mailers", {"share.auto.offset.reset": "earliest"})
    assert sorted(process_orders(nebula, library, application, "mailers")["mails"]) == [1, 2, 3]
