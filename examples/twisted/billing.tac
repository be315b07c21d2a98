"""A worker as a service of twistd: it writes a receipt for each order.

    twistd -ny examples/twisted/billing.tac
"""

import os

from twisted.application.service import Application
from twisted.internet import reactor

from nebula.client.deferred import Client
from nebula.client.services import ClientMultiService, WorkerService

client = Client(reactor, os.environ.get("NEBULA_BROKERS", "tcp:127.0.0.1:7001"))


async def bill(order):
    await client.publish("receipts", order.key, {"paid": order.json()["cents"]})


application = Application("billing")
services = ClientMultiService(client)
services.setServiceParent(application)
worker = WorkerService(client, bill, "orders", group="billing")
worker.setServiceParent(services)
worker.when_ended().addErrback(lambda _failure: reactor.stop())  # type: ignore
