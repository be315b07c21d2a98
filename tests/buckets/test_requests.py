"""The requests of `S3Bucket`, with obstore's store in memory in place of its S3 client. Nothing is sent."""

import io
from pathlib import Path
from unittest import mock

from obstore.store import MemoryStore
from twisted.trial.unittest import SynchronousTestCase

from nebula.buckets import MIN_MAPPED_BYTES, ObjectMissing, StoreError, open_bucket
from tests.buckets.test_urls import ENDPOINT, KEYS

TIER = "quick"


class RequestTests(SynchronousTestCase):
    def setUp(self):
        objects = MemoryStore()

        def get(name):
            try:
                return objects.get(name)
            except FileNotFoundError:
                raise FileNotFoundError("<Code>NoSuchKey</Code>") from None

        self.store = mock.Mock(wraps=objects)
        self.store.get.side_effect = get
        self.connect = self.enterContext(mock.patch("obstore.store.S3Store", return_value=self.store))
        self.keys = Path(self.mktemp())
        self.keys.write_text(KEYS)
        self.bucket = open_bucket("s3://events/prod", str(self.keys))

    def setting(self, name):
        """An argument of the client that serves the next request."""
        self.bucket.list("")
        return self.connect.call_args.kwargs[name]

    def names(self, *arguments):
        return [entry.name for entry in self.bucket.list(*arguments)]

    def test_objects(self):
        """If this failed, the wrong objects or bytes would be listed, read or deleted."""
        large = bytes(range(256)) * (MIN_MAPPED_BYTES // 256) + b"end"
        for name, data in ("a/2/z", b"abcd"), ("a/1/x", large), ("a/1/y", b""), ("ab/x", b""):
            self.bucket.put(name, data)
        self.assertEqual((self.bucket.folders("a"), self.names("a/", "a/1/x", 1)), (["1", "2"], ["a/1/y"]))
        self.assertEqual([entry.size for entry in self.bucket.list("a")], [len(large), 0, 4])
        self.assertEqual((self.bucket.get("a/1/x"), self.bucket.get_range("a/2/z", 1, 3)), (large, b"bc"))
        for names in [], ["a/1/x", "a/2/z"]:
            self.bucket.delete(names)
        self.assertEqual((self.names(""), self.setting("prefix")), (["a/1/y", "ab/x"], "prod"))
        self.assertEqual([self.bucket.exists(name) for name in ("a/1/x", "a/1/y")], [False, True])

    def test_errors(self):
        """If this failed, an outage would look like a missing object, or a message would reveal a key."""
        self.keys.write_text(KEYS + "AWS_SESSION_TOKEN=ticket\nAWS_CREDENTIAL_EXPIRATION=2001-01-01T00:00:00+00:00")
        self.assertRaises(ObjectMissing, self.bucket.get, "a")
        for self.store.get.side_effect, text in (
            (FileNotFoundError("<Code>NoSuchBucket</Code>"), "responded with NoSuchBucket"),
            (OSError("<Code>Denied</Code><Message>dummy hunter2 ticket</Message>"), "Denied (*** *** ***)"),
            (OSError("status code: 503 Slow Down"), "503 Slow Down; the keys expired"),
            (FileNotFoundError("status code: 404 Not Found: <html>"), "responded with 404 Not Found"),
            (OSError("TimedOut"), "did not respond in time"),
            (OSError("InvalidCertificate(Expired)"), "invalid certificate: Expired"),
            (type("PanicException", (BaseException,), {})("odd\n\nDebug source: dump"), ": odd;"),
        ):
            error = self.assertRaises(StoreError, self.bucket.exists, "a")
            self.assertEqual((text in str(error), error.__cause__), (True, None), error)
        self.store.put.side_effect = [FileNotFoundError(), None]
        self.assertIs(type(self.assertRaises(StoreError, self.bucket.put, "a", b"")), StoreError)

    def test_a_store_that_demands_checksums(self):
        """If this failed, a refused upload would count as done, or its retry would send an empty file."""
        sent = []

        def put(_name, file, **_options):
            sent.append(file.read())
            if "checksum_algorithm" not in self.connect.call_args.kwargs["config"]:
                raise OSError("Content-MD5 is required")

        self.store.put.side_effect = put
        self.bucket.upload("a", io.BytesIO(b"data"))
        self.assertEqual(sent, [b"data"] * 2)

    def test_deletions_that_fail(self):
        """If this failed, objects would count as deleted although the store has refused, or has not been asked."""
        for causes in ["AccessDenied"], ["NoSuchKey", "NoSuchKey", "AccessDenied"], ["status code: 400"] * 2:
            self.store.delete.side_effect = [*map(OSError, causes), None]
            self.assertRaises(StoreError, self.bucket.delete, ["a", "b"])
        self.bucket.put("a", b"")
        self.store.delete.side_effect = [OSError("NotImplemented"), mock.DEFAULT]
        self.bucket.delete(["a"])
        self.assertEqual((self.names(""), self.setting("config")["disable_bulk_delete"]), ([], "true"))

    def test_a_gateway_that_serves_a_page(self):
        """If this failed, a page with status 200 would look like an empty bucket."""
        self.store.get.side_effect = lambda _name: "<html>"
        for call in self.bucket.list, self.bucket.folders:
            self.assertIn("not that of an object store", str(self.assertRaises(StoreError, call, "")))

    def test_stalled_requests(self):
        """If this failed, one slow upload would fail a backup, or turn bulk deletions off."""
        self.bucket = open_bucket("s3://events/prod", str(self.keys), retries=1)
        stalled = OSError("status code: 400 Bad Request: <Code>RequestTimeout</Code>")
        self.store.put.side_effect = [stalled, mock.DEFAULT]
        self.store.delete.side_effect = [stalled, stalled, stalled, mock.DEFAULT]
        self.bucket.put("a", b"")
        self.assertRaises(StoreError, self.bucket.delete, ["a"])
        self.assertEqual(self.names(""), ["a"])
        self.bucket.delete(["a"])
        self.assertEqual((self.names(""), self.setting("config").get("disable_bulk_delete")), ([], None))

    def test_keys_that_change(self):
        """If this failed, new keys would need a restart, or a half-written file would switch to the machine's role."""
        self.bucket = open_bucket("s3://events", str(self.keys), use_role=True)
        for text, secret, is_valid in (
            (ENDPOINT, "hunter2", False),
            (KEYS + "export AWS_SECRET_ACCESS_KEY='new' # May", "new", True),
        ):
            self.keys.write_text(text)
            self.assertEqual(
                (self.setting("credential_provider")()["secret_access_key"], self.bucket.keys_error is None),
                (secret, is_valid),
            )

    def test_encryption(self):
        """If this failed, records would be sent or stored unencrypted, or requests unsigned."""
        self.assertTrue(self.setting("client_options")["allow_http"])
        self.keys.write_text(KEYS.replace("http:", "https:") + "AWS_SERVER_SIDE_ENCRYPTION=AES256")
        self.assertFalse(self.setting("client_options")["allow_http"])
        self.assertEqual(
            [self.setting("config")[key] for key in ("server_side_encryption", "skip_signature")], ["AES256", False]
        )

    def test_a_store_without_bulk_deletion(self):
        """If this failed, each deletion would begin with a refused request, or a KMS key could not be used."""
        self.store.delete.side_effect = [OSError("NotImplemented"), None]
        self.bucket.delete(["a"])
        self.keys.write_text(KEYS + "AWS_SERVER_SIDE_ENCRYPTION=aws:kms\nAWS_SSE_KMS_KEY_ID=key")
        self.assertEqual(
            [self.setting("config")[key] for key in ("disable_bulk_delete", "sse_kms_key_id")], ["true", "key"]
        )

    def test_a_write_that_fails_again_with_a_checksum(self):
        """If this failed, an object that the store has refused twice would count as uploaded."""
        self.store.put.side_effect = [OSError("Content-MD5 is required"), OSError("AccessDenied")]
        self.assertRaisesRegex(StoreError, "AccessDenied", self.bucket.put, "a", b"")

    def test_missing_objects_do_not_stop_a_deletion(self):
        """If this failed, a repeated deletion would fail, or a missing bucket would count as emptied."""
        self.bucket.put("b", b"")
        self.store.delete.side_effect = [OSError("NoSuchKey"), OSError("NoSuchKey"), mock.DEFAULT]
        self.bucket.delete(["a", "b"])
        self.assertEqual(self.names(""), [])
        self.store.delete.side_effect = FileNotFoundError("NoSuchBucket")
        self.assertRaises(StoreError, self.bucket.delete, ["a"])
