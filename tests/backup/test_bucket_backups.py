"""`nebula backup` and `nebula sql -o` with `s3://` URLs, against a real S3 server."""

import io
import os
import threading
from pathlib import Path
from unittest import mock

import pyarrow.parquet
from twisted.trial.unittest import SynchronousTestCase

from nebula import buckets
from nebula.backup import places
from nebula.backup.catalog import BackupFailed
from nebula.backup.places import LEASE_FOLDER, BackupBucket
from nebula.buckets import S3Bucket, StoreError
from nebula.cli import bucket_access
from nebula.testing import Broker
from nebula.testing.processes import eventually
from nebula.testing.s3_server import SECRET_KEY
from tests.backup.test_backup import records
from tests.cli.running import Ran, nebula
from tests.support.s3_server import shared_server

TIER = "gate"
NEEDS = ("s3",)
ALSO_TESTS = ("buckets",)


class BucketCase(SynchronousTestCase):
    """A prefix of its own on the shared server, and an environment without the user's keys."""

    def setUp(self) -> None:
        self.server = shared_server()
        self.url = self.server.new_url()
        self.store = self.server.open(self.url)
        others = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
        self.enterContext(mock.patch.dict(os.environ, others, clear=True))

    def names(self, folder: str = "") -> list[str]:
        return [each.name for each in self.store.list(folder)]


class CommandTests(BucketCase):
    """The commands, with a broker that has one topic."""

    def setUp(self) -> None:
        super().setUp()
        self.old = self.enterContext(Broker())
        self.client = self.old.client()
        self.client.create_topic("orders", 2, 1)
        self.client.publish_many("orders", [(f"k{n}", f'{{"n": {n}}}') for n in range(100)])

    def run_command(self, *arguments: str, broker: Broker | None = None, code: int = 0) -> Ran:
        brokers = ("-b", broker.bootstrap) if broker else ()
        ran = nebula(*arguments, "--s3-keys-file", self.server.keys_file, *brokers)
        self.assertEqual(ran.code, code, ran.err)
        return ran

    def test_backup_and_restore(self) -> None:
        """If this failed, a backup in a bucket would be incomplete, not incremental, or would touch its neighbors."""
        self.store.put("other/file", b"1")
        self.client.reset_group("billing", "orders", 20)
        self.run_command("backup", "create", self.url, broker=self.old)
        self.store.put("backup/catalogs/2020-01-01T00-00-00Z.json", self.store.get(self.names("backup/catalogs")[0]))
        self.client.publish("orders", "k", "late")
        ran = self.run_command("backup", "create", self.url + "/", "--keep", "1", broker=self.old)
        self.assertIn("101 records, 1 of them new", ran.err)
        self.assertEqual(self.store.folders("backup"), ["catalogs", "topics"])
        self.assertEqual((len(self.names("backup/catalogs")), self.names("other")), (1, ["other/file"]))
        self.assertIn("101", self.run_command("backup", "list", self.url).out)
        self.run_command("backup", "check", self.url)
        before = self.store.list("")
        with Broker() as new, mock.patch.dict(os.environ, self.server.environ):
            ran = nebula("backup", "restore", self.url, "-b", new.bootstrap)
            self.assertEqual(ran.code, 0, ran.err)
            self.assertEqual(records(new.client(), "orders"), records(self.client, "orders"))
            self.assertEqual(new.client().group_offsets("billing"), self.client.group_offsets("billing"))
        self.assertEqual(self.store.list(""), before)

    def test_restart_of_the_store(self) -> None:
        """If this failed, a short outage of the store would end a backup."""
        self.patch(bucket_access, "RETRIES", 200)  # the server starts slowly on a busy machine
        self.server.kill()
        restart = threading.Thread(target=self.server.start)
        restart.start()
        self.addCleanup(restart.join)
        self.run_command("backup", "create", self.url, broker=self.old)
        self.run_command("backup", "check", self.url)

    def test_outage_is_no_gap(self) -> None:
        """If this failed, a restore would skip the records that it could not download during an outage."""
        self.run_command("backup", "create", self.url, broker=self.old)
        get = S3Bucket.get

        def failing(store: S3Bucket, name: str) -> memoryview:
            if name.endswith(".batches"):
                raise StoreError("Cannot read it")
            return get(store, name)

        with Broker() as new:
            with mock.patch.object(S3Bucket, "get", failing):
                self.assertIn(
                    "run the command again", self.run_command("backup", "restore", self.url, broker=new, code=1).err
                )
            self.run_command("backup", "restore", self.url, broker=new)
            self.assertEqual(records(new.client(), "orders"), records(self.client, "orders"))

    def test_invalid_urls_and_keys(self) -> None:
        """If this failed, a mistake would create a local directory named like the URL, or end in a traceback."""
        here = os.listdir()
        for url in ("s3:/events/prod", "gs://events/prod", "s3://events/a//b", "s3://127.0.0.1:9000/events"):
            self.run_command("backup", "create", url, broker=self.old, code=2)
            self.run_command("sql", "select 1", "-o", f"{url}/a.parquet", broker=self.old, code=2)
        self.assertIn("not a bucket", self.run_command("backup", "create", "events/prod", broker=self.old, code=2).err)
        self.assertIn("names no object", self.run_command("sql", "select 1", "-o", "s3://a.parquet", code=2).err)
        os.environ["AWS_ENDPOINT_URL"] = self.server.environ["AWS_ENDPOINT_URL"]
        for *command, name in (
            ("backup", "create", "prod"),
            ("backup", "restore", "prod"),
            ("sql", "select 1", "-o", "a.csv"),
        ):
            ran = self.run_command(*command, f"s3://absent/{name}", broker=self.old, code=1)
            self.assertRegex(ran.err, r"\A.*s3://absent/.*NoSuchBucket.*\n\Z")
            self.assertNotIn(SECRET_KEY, ran.err)
            ran = nebula(*command, f"{self.url}/{name}", "-b", self.old.bootstrap)
            self.assertEqual(ran.code, 2, ran.err)
            self.assertIn("AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY must be set", ran.err)
        self.assertEqual((os.listdir(), self.names()), (here, []))

    def test_sql(self) -> None:
        """If this failed, a query's result would not reach the bucket,
        or would replace an object unasked or after an error."""
        url = f"{self.url}/day=1/orders.parquet"
        self.assertIn(
            f"100 rows written to {url}", self.run_command("sql", "from orders", "-o", url, broker=self.old).err
        )
        self.assertIn("--yes", self.run_command("sql", "select 1", "-o", url, broker=self.old, code=1).err)
        self.run_command("sql", "select error('no') from orders", "-o", url, "--yes", broker=self.old, code=1)
        table = pyarrow.parquet.read_table(io.BytesIO(self.store.get("day=1/orders.parquet")))
        self.assertEqual(sorted(table["n"].to_pylist()), list(range(100)))
        with mock.patch.object(buckets, "PART_BYTES", 5 << 20):
            query = "select repeat('x', 1000) as x from range(6000)"
            self.run_command("sql", query, "-o", f"{self.url}/large.ndjson", broker=self.old)
        self.assertEqual(bytes(self.store.get("large.ndjson")).count(b"\n"), 6000)
        self.assertEqual((self.names(), Path("s3:").exists()), (["day=1/orders.parquet", "large.ndjson"], False))


class LeaseTests(BucketCase):
    """Mutual exclusion of `nebula backup create`."""

    def test_two_at_once(self) -> None:
        """If this failed, one command could delete the chunks that another has just written."""
        with BackupBucket(self.store).write_lock():
            refusal = self.assertRaises(BackupFailed, BackupBucket(self.store).write_lock().__enter__)
            (lease,) = self.names(LEASE_FOLDER)
            self.assertRegex(str(refusal), f"another .* or delete {self.url}/{lease}")
        with BackupBucket(self.store).write_lock():
            self.assertEqual(len(self.names(LEASE_FOLDER)), 1)
        self.assertEqual(self.names(), [])

    def test_simultaneous_start(self) -> None:
        """If this failed, two commands that both start before either has written its lease would both go on."""
        second = BackupBucket(self.server.open(self.url))
        put = self.store.put

        def overtaken(name: str, data: bytes) -> None:
            self.enterContext(second.write_lock())
            put(name, data)

        with mock.patch.object(self.store, "put", overtaken):
            self.assertRaises(BackupFailed, BackupBucket(self.store).write_lock().__enter__)
        second.write("topics/a", b"1")

    def test_killed_command(self) -> None:
        """If this failed, a killed command would block all later backups."""
        self.store.put(LEASE_FOLDER + "killed", b"")
        self.assertRaises(BackupFailed, BackupBucket(self.store).write_lock().__enter__)
        with mock.patch.object(places, "EXPIRY_S", 0), BackupBucket(self.store).write_lock():
            self.assertNotIn(LEASE_FOLDER + "killed", self.names())

    def test_renewal(self) -> None:
        """If this failed, a long backup would lose its lock, or would go on deleting after it has lost it."""
        place = BackupBucket(self.store)
        with mock.patch.object(places, "RENEW_S", 0.05), place.write_lock():
            first = self.store.list(LEASE_FOLDER)
            eventually("the lease is renewed", lambda: self.store.list(LEASE_FOLDER) != first)
            place.write("topics/a", b"1")
            with mock.patch.object(places, "TRUSTED_S", 0):
                self.assertRaises(BackupFailed, place.write, "topics/b", b"1")
                self.assertRaises(BackupFailed, place.remove, ["topics/a"])
        self.assertEqual(place.names(), ["topics/a"])
