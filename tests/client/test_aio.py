"""The asyncio client under plain `asyncio.run`, against a real broker in this process."""

import asyncio
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.aio import Client
from nebula.errors.client import ClientClosed, ConnectionRefused, NoSuchTopic
from nebula.testing import Broker

TIER = "quick"


class AsyncioTests(SynchronousTestCase):
    """Programs that know asyncio, and nothing of Twisted or threads."""

    topic = "stars"

    def setUp(self) -> None:
        self.broker = self.enterContext(Broker())

    def client(self, **settings: Any) -> Client:
        return Client(self.broker.bootstrap, heartbeat_interval=0.3, **settings)

    def test_publish_and_consume(self) -> None:
        """If this failed, the first lines of an asyncio program would not work."""

        async def main() -> list[Any]:
            async with self.client() as client:
                where = await client.publish(self.topic, "key1", {"n": 0}, partition=0)
                self.assertEqual(where, {"partition": 0, "offset": 0})
                await client.publish_many(self.topic, [(None, [n]) for n in range(3)], partition=0)
                self.assertEqual((await client.offsets(self.topic))[0], (0, 4))
                self.assertIn(self.topic, await client.topics())
                return [record.json() async for record in client.consume(self.topic, until_end=True)]

        self.assertEqual(asyncio.run(main()), [{"n": 0}, [0], [1], [2]])

    def test_a_client_made_before_the_loop(self) -> None:
        """If this failed, a web server could not make its client where its module is loaded,
        or use it from a second loop."""
        client = self.client()
        for number in range(2):
            where = asyncio.run(client.publish(self.topic, "key", "x", partition=0))
            self.assertEqual(where["offset"], number)
        asyncio.run(client.close())
        with self.assertRaises(ClientClosed):
            asyncio.run(client.publish(self.topic, "key", "x"))

    def test_many_at_once_with_little_room(self) -> None:
        """If this failed, a server under load would lose records or get errors when the buffer is full,
        or change their order."""

        async def main() -> list[Any]:
            async with self.client(buffer_bytes=2000) as client:
                rows = [client.publish(self.topic, None, str(n) + "x" * 300, partition=0) for n in range(100)]
                return [row["offset"] for row in await asyncio.gather(*rows)]

        self.assertEqual(asyncio.run(main()), list(range(100)))

    def test_cancelled(self) -> None:
        """If this failed, a worker that is cancelled would hang, lose the record that came just then,
        or keep its partitions."""

        async def main() -> list[int]:
            async with self.client() as client:
                seen: list[int] = []

                async def work() -> None:
                    async with client.consume(self.topic, group=self.topic) as records:
                        async for record in records:
                            seen.append(record.offset)

                await client.publish(self.topic, None, "0", partition=0)
                worker = asyncio.create_task(work())
                while not seen:
                    await asyncio.sleep(0.01)
                worker.cancel()
                await asyncio.wait([worker])
                self.assertTrue(worker.cancelled())
                self.assertEqual((await client.describe_group(self.topic)).members, [])
                records = client.consume(self.topic, 0, 1)
                for number in range(1, 40):
                    reading = asyncio.create_task(anext(records))
                    await client.publish(self.topic, None, str(number), partition=0)
                    reading.cancel()  # it may or may not have a record by now
                    try:
                        seen.append((await reading).offset)
                    except asyncio.CancelledError:
                        pass
                while len(seen) < 40:
                    seen.append((await anext(records)).offset)
                return seen

        self.assertEqual(asyncio.run(main()), list(range(40)))

    def test_ends(self) -> None:
        """If this failed, a read with a timeout would continue indefinitely,
        or a closed consumer would raise in its loop."""

        async def main() -> None:
            async with self.client() as client:
                await client.publish(self.topic, None, "0")
                received: list[Any] = []
                while not received:  # each read ends, and on a busy machine the first ones before the record has come
                    received = [record.value async for record in client.consume(self.topic, timeout=0.2)]
                self.assertEqual(received, [b"0"])
                records = client.consume(self.topic)
                self.assertEqual(len(await records.poll(60.0)), 1)
                self.assertEqual(await records.poll(), [])
                await records.close()
                self.assertEqual([record async for record in records], [])
                with self.assertRaises(NoSuchTopic):
                    await anext(client.consume(self.topic, 99))

        asyncio.run(main())

    def test_errors(self) -> None:
        """If this failed, an address that is wrong would not be named in what the program gets."""

        async def main() -> None:
            async with Client("127.0.0.1:1", first_contact=0.1) as client:
                with self.assertRaisesRegex(ConnectionRefused, "127.0.0.1:1"):
                    await client.nodes()

        asyncio.run(main())
