"""Access to S3-compatible object stores, for tiered storage, backups and exports. It needs the extra `s3` (obstore).

Every call blocks, and may be made from any thread. Objects are written and read whole. Nothing relies on conditional
writes, because some stores ignore the condition.

Keys come from a file of `AWS_*=value` lines or, for commands, from the environment. Without keys obstore would ask the
cloud's metadata service, so that happens only if the caller passes `use_role`.
"""

from __future__ import annotations

import posixpath
import re
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from importlib.util import find_spec
from typing import IO, Any, NamedTuple, Protocol
from urllib.parse import urlsplit

from nebula.errors.extras import install_hint
from nebula.platforms import mapped_buffer
from nebula.text_files import UnclearText, decoded

SCHEME = "s3://"
TIMEOUT_S = 30.0
"""Maximum duration of one request, including its body."""
RETRY_S = 60.0
"""A failed request is not repeated later than this after its first attempt."""
PART_BYTES = 16 << 20
"""Size of the parts of `S3Bucket.upload`. S3 allows 10,000 parts, so a file may have 156 GiB."""
MIN_MAPPED_BYTES = 256 << 10
"""Larger downloads are kept outside the heap. A node never shrinks its heap, and a cache of objects would fragment it."""
MAX_KEYS_FILE_BYTES = 64 * 1024
"""Session tokens, the longest values, have a few kilobytes."""
VARIABLES = {
    "AWS_ACCESS_KEY_ID": "access_key_id",
    "AWS_SECRET_ACCESS_KEY": "secret_access_key",
    "AWS_SESSION_TOKEN": "session_token",
    "AWS_DEFAULT_REGION": "region",
    "AWS_REGION": "region",
    "AWS_ENDPOINT": "endpoint",
    "AWS_ENDPOINT_URL": "endpoint",
    "AWS_ENDPOINT_URL_S3": "endpoint",
    "AWS_CA_BUNDLE": "ca_bundle",
}
"""The field of `BucketKeys` that each variable sets. Of two variables for one field, the later one takes precedence."""


class StoredObject(NamedTuple):
    """An entry of a listing. The name is relative to the URL's prefix, and the time is by the store's clock."""

    name: str
    size: int
    modified_ms: int


class StoreError(Exception):
    """A request to the object store failed. The message is one line with the URL and the cause, and never has a key."""


class ObjectMissing(StoreError):
    """The bucket exists, but the object does not."""


class InvalidBucket(ValueError):
    """A bucket's URL or keys are invalid, or obstore is not installed."""


class ObjectStore(Protocol):
    """The objects below one URL. Names are relative to it and have slashes between their parts.

    Every method raises `StoreError` if the store fails. A write or deletion that failed may still take effect later.
    """

    url: str

    def folders(self, prefix: str) -> list[str]:
        """The sorted names of the folders directly in the folder `prefix`, without the prefix and without slashes."""
        ...

    def list(self, prefix: str) -> list[StoredObject]:
        """All objects at any depth below the folder `prefix` ("" for all), sorted. Their names include the prefix."""
        ...

    def get(self, name: str) -> memoryview:
        """The object's content, not copied. :raises ObjectMissing: there is no such object."""
        ...

    def put(self, name: str, data: bytes | bytearray | memoryview) -> None:
        """Create or replace an object atomically."""
        ...

    def delete(self, names: Sequence[str]) -> None:
        """Delete objects. A missing object is not an error."""
        ...


def is_bucket_url(text: str) -> bool:
    return text.lower().startswith(SCHEME)


def split_url(url: str) -> tuple[str, str]:
    """The bucket and the prefix (without outer slashes) of `s3://BUCKET/PREFIX`. :raises InvalidBucket: it is invalid."""
    if "@" in url.partition("://")[2].partition("/")[0] or re.search(r"://[^/]*:[^@]*@|\?", url):
        # The URL is not repeated, because it may contain a secret.
        raise InvalidBucket("A bucket's URL cannot contain keys or a query. Use s3://BUCKET/PREFIX and a keys file")
    if not is_bucket_url(url):
        raise InvalidBucket(f"{url!r} is not the URL of a bucket. Use s3://BUCKET/PREFIX")
    bucket, _, prefix = url[len(SCHEME) :].partition("/")
    if not re.fullmatch(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]", bucket):
        raise InvalidBucket(
            f"{url!r} has an invalid bucket name. Use 3 to 63 lowercase letters, digits, dots and hyphens; "
            "the server's address belongs in AWS_ENDPOINT_URL"
        )
    prefix = prefix.removesuffix("/") if prefix != "/" else prefix
    for part in prefix.split("/") if prefix else ():
        if part in (".", "..") or not re.fullmatch(r"[A-Za-z0-9._=+:,()!-]+", part):
            raise InvalidBucket(
                f"{url!r} has an invalid prefix. Between single slashes, use letters, digits and . _ - = + : , ( ) !"
            )
    return bucket, prefix


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketKeys:
    """The address of a store, and the credentials for it."""

    access_key_id: str = field(default="", repr=False)
    secret_access_key: str = field(default="", repr=False)
    session_token: str = field(default="", repr=False)
    region: str = "us-east-1"
    endpoint: str = ""
    """Empty for Amazon S3."""
    ca_bundle: str = ""
    """The path of a PEM file with additional certificate authorities."""


def _checked_keys(variables: Mapping[str, str], source: str, use_role: bool) -> BucketKeys:
    """:raises InvalidBucket: the variables are incomplete or invalid. No message repeats a value."""
    for name in VARIABLES:
        if name != "AWS_CA_BUNDLE" and not re.fullmatch(r"[!-~]*", variables.get(name, "")):
            raise InvalidBucket(f"{name} in {source} has spaces or characters that are not ASCII. Correct it")
    keys = BucketKeys(**{attribute: variables[name] for name, attribute in VARIABLES.items() if variables.get(name)})
    missing = [name for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY") if not variables.get(name)]
    if len(missing) == 1 or (missing and not use_role):
        raise InvalidBucket(f"{' and '.join(missing)} must be set in {source}, unless the machine's role is used")
    if not re.fullmatch(r"[A-Za-z0-9_-]+", keys.region):
        raise InvalidBucket(f"The region in {source} is invalid. Use a name such as us-east-1")
    if keys.endpoint and not _is_endpoint(keys.endpoint):
        raise InvalidBucket(f"The endpoint in {source} is invalid. Use https://HOST[:PORT] or http://HOST[:PORT]")
    return keys


def _is_endpoint(text: str) -> bool:
    try:
        return bool(re.fullmatch(r"https?://[\w.:\[\]-]+(/[\w./-]*)?", text, re.A)) and urlsplit(text).port != 0
    except ValueError:
        return False


def _read_file(path: str, limit: int = -1) -> bytes:
    try:
        with open(path, "rb") as file:
            return file.read(limit)
    except OSError as error:
        raise InvalidBucket(f"Cannot read {path}: {error.strerror or error}") from error


def _parse_keys_file(content: bytes, path: str) -> dict[str, str]:
    """The variables of a file in the syntax that shells, systemd and Docker share."""
    if len(content) > MAX_KEYS_FILE_BYTES:
        raise InvalidBucket(f"{path} is too large for a keys file. Name a file with AWS_*=value lines")
    try:
        lines = decoded(content).splitlines()
    except UnclearText as error:
        raise InvalidBucket(f"Cannot read {path}: {error}") from error
    variables = {}
    for number, line in enumerate(map(str.strip, lines), 1):
        if not line or line.startswith("#"):
            continue
        found = re.fullmatch(r"""(?:export\s+)?(\w+)\s*=\s*(["']?)(.*?)\2(?:\s+#.*)?""", line)
        if not found or found[1] not in VARIABLES:
            raise InvalidBucket(f"Line {number} of {path} is invalid. Use NAME=value with {', '.join(VARIABLES)}")
        variables[found[1]] = found[3]
    return variables


def _cause(error: Exception, keys: BucketKeys) -> str:
    """One line from obstore's message, which has a debug dump and the response. Responses can quote the access key."""
    text = str(error)
    for secret in filter(None, (keys.session_token, keys.secret_access_key)):
        text = text.replace(secret, "***")
    if keys.access_key_id:
        text = re.sub(rf"(?<![\w./-]){re.escape(keys.access_key_id)}(?![\w-])", "***", text)
    server = keys.endpoint or "Amazon S3"
    if code := re.search(r"<Code>(\w+)</Code>(?:<Message>([^<]*)<)?", text):
        explanation = " ".join((code[2] or "").split()).rstrip(".")
        return f"{server} responded with {code[1]}" + (f" ({explanation[:200]})" if explanation else "")
    if status := re.search(r"status code: (\d{3}[\w ]*)", text):
        return f"{server} responded with {status[1].strip()}"
    if re.search(r"TimedOut|timed out|Timeout", text):
        return f"{server} did not respond in time"
    if reason := re.search(r'InvalidCertificate\(\s*(\w+)|message: "([^"]+)"|"(dns error)"', text):
        certificate = "invalid certificate: " if reason[1] else ""
        return f"the connection to {server} failed ({certificate}{reason[reason.lastindex or 0]})"
    if "error sending request" in text:
        return f"the connection to {server} failed"
    return " ".join(text.partition("\n\nDebug source")[0].split())[:300]


class S3Bucket:
    """An `ObjectStore` on obstore. See `open_bucket`."""

    def __init__(
        self,
        url: str,
        keys_file: str | None,
        use_role: bool,
        environ: Mapping[str, str] | None,
        retries: int,
        timeout_s: float,
    ) -> None:
        self._bucket, self._prefix = split_url(url)
        self.url = f"{SCHEME}{self._bucket}/{self._prefix}".removesuffix("/")
        self.keys_error: str | None = None
        """The reason why the current keys file is not in use. The previous keys are used meanwhile."""
        self._keys_file = keys_file
        self._use_role = use_role
        self._retries = retries
        self._timeout_s = timeout_s
        self._lock = threading.Lock()
        self._keys_content: bytes | None = None
        if find_spec("obstore") is None:
            raise InvalidBucket(f"{self.url} needs the package obstore. Install it: {install_hint('s3')}")
        if keys_file is not None:
            self._load_keys_file(keys_file)
        elif environ is None and not use_role:
            raise InvalidBucket(f"There are no keys for {self.url}. Name a keys file, or use the machine's role")
        else:
            self._connect(_checked_keys(environ or {}, "the environment or a keys file", use_role))

    def _load_keys_file(self, path: str) -> None:
        content = _read_file(path, MAX_KEYS_FILE_BYTES + 1)
        if content != self._keys_content:
            # A file that is caught empty while it is rewritten must not switch from its keys to the role.
            use_role = self._use_role and (self._keys_content is None or not self._keys.access_key_id)
            self._connect(_checked_keys(_parse_keys_file(content, path), path, use_role))
            self._keys_content = content

    def _connect(self, keys: BucketKeys) -> None:
        """Create the client, which sends nothing yet. Explicit values override what obstore finds in the environment."""
        from obstore.store import S3Store

        endpoint = keys.endpoint.rstrip("/") or f"https://s3.{keys.region}.amazonaws.com"
        config: Any = {"region": keys.region, "endpoint": endpoint, "aws_endpoint_url_s3": endpoint}
        config |= {"skip_signature": False, "virtual_hosted_style_request": False}
        options: Any = {"timeout": timedelta(seconds=self._timeout_s), "allow_http": endpoint.startswith("http://")}
        if keys.ca_bundle:
            options["root_certificate"] = _read_file(keys.ca_bundle)
        credentials: Any = {
            "access_key_id": keys.access_key_id,
            "secret_access_key": keys.secret_access_key,
            "token": keys.session_token or None,
            "expires_at": None,
        }
        retry: Any = {
            "max_retries": self._retries,
            "retry_timeout": timedelta(seconds=RETRY_S),
            "backoff": {"init_backoff": timedelta(seconds=0.3), "max_backoff": timedelta(seconds=4)},
        }
        try:
            self._store = S3Store(
                self._bucket,
                prefix=self._prefix or None,
                config=config,
                client_options=options,
                retry_config=retry,
                # Unlike keys in `config`, a provider is not combined with a session token from the environment.
                credential_provider=(lambda: credentials) if keys.access_key_id else None,
            )
        except Exception as error:
            raise InvalidBucket(f"The settings for {self.url} are invalid: {_cause(error, keys)}") from None
        self._keys = keys

    @contextmanager
    def _request(self, action: str, name: str) -> Iterator[Any]:
        """Yield the client with the current keys, and translate its errors."""
        with self._lock:
            if self._keys_file is not None:
                try:
                    self._load_keys_file(self._keys_file)
                    self.keys_error = None
                except InvalidBucket as error:
                    self.keys_error = str(error)
            store = self._store
            keys = self._keys
        try:
            yield store
        except Exception as error:
            missing = action == "read" and _is_missing_object(error)
            cause = "the object does not exist" if missing else _cause(error, keys)
            message = f"Cannot {action} {f'{self.url}/{name}'.removesuffix('/')}: {cause}"
            # The original is not chained, because a logged traceback would show its text.
            raise (ObjectMissing if missing else StoreError)(message) from None

    def folders(self, prefix: str) -> list[str]:
        with self._request("list", prefix) as store:
            found = store.list_with_delimiter(prefix.strip("/") or None)["common_prefixes"]
        return sorted(each.rstrip("/").rpartition("/")[2] for each in found)

    def list(self, prefix: str) -> list[StoredObject]:
        with self._request("list", prefix) as store:
            return sorted(
                StoredObject(each["path"], each["size"], round(each["last_modified"].timestamp() * 1000))
                for page in store.list(prefix.strip("/") or None, chunk_size=1000)
                for each in page
            )

    def get(self, name: str) -> memoryview:
        with self._request("read", name) as store:
            response = store.get(name)
            size = response.meta["size"]
            if size < MIN_MAPPED_BYTES:
                return memoryview(response.bytes())
            buffer = mapped_buffer(size)
            for chunk in response.stream(min_chunk_size=1):
                buffer.write(chunk)
            return memoryview(buffer)[: buffer.tell()]

    def put(self, name: str, data: bytes | bytearray | memoryview) -> None:
        with self._request("write", name) as store:
            store.put(name, data, use_multipart=False)

    def exists(self, name: str) -> bool:
        try:
            with self._request("read", name) as store:
                store.get(name)  # The body is not read. A HEAD request would not report a missing bucket.
        except ObjectMissing:
            return False
        return True

    def upload(self, name: str, file: IO[bytes]) -> None:
        """Like `put`, for a file that may be larger than memory."""
        with self._request("write", name) as store:
            store.put(name, file, chunk_size=PART_BYTES, max_concurrency=2)

    def delete(self, names: Sequence[str]) -> None:
        if not names:
            return
        with self._request("delete", posixpath.commonpath(names)) as store:
            try:
                store.delete([*names])
            except Exception as error:
                if not _is_missing_object(error):
                    raise
                # Some stores, such as Garage, report missing objects. That hides the outcome for the others.
                for name in names:
                    try:
                        store.delete(name)
                    except Exception as single:
                        if not _is_missing_object(single):
                            raise


def _is_missing_object(error: Exception) -> bool:
    return "NoSuchKey" in str(error) or (isinstance(error, FileNotFoundError) and "NoSuchBucket" not in str(error))


def open_bucket(
    url: str,
    keys_file: str | None,
    use_role: bool = False,
    *,
    environ: Mapping[str, str] | None = None,
    retries: int = 0,
    timeout_s: float = TIMEOUT_S,
) -> S3Bucket:
    """The objects below `s3://BUCKET/PREFIX`. The URL and the keys are validated without any request.

    :param keys_file: a file of `VARIABLES`. It is read before each request; while it is invalid, the last valid keys stay in use.
    :param use_role: without keys, get credentials from the machine's role.
    :param environ: variables to use if there is no keys file.
    :param retries: how often a request is repeated after a connection error or a status of 5xx.
    :raises InvalidBucket: the URL or the keys are invalid or missing, or obstore is not installed.
    """
    return S3Bucket(url, keys_file, use_role, environ, retries, timeout_s)
