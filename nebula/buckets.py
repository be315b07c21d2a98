"""Access to S3-compatible object stores, for tiered storage, backups and exports. It needs the extra `s3` (obstore).

Every call blocks, and may be made from any thread. Objects are written and read whole. Nothing relies on conditional
writes, because some stores ignore the condition. If a store demands checksums or has no bulk deletion, the client
adapts after the first refusal.

Keys come from a file of `AWS_*=value` lines or, for commands, from the environment. Without keys obstore would ask the
cloud's metadata service, so that happens only if the caller passes `use_role`.
"""

import os
import posixpath
import re
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from importlib.util import find_spec
from itertools import islice
from typing import IO, Any, NamedTuple, Protocol
from urllib.parse import urlsplit
from uuid import uuid4

from nebula.errors.extras import install_hint
from nebula.platforms import mapped_buffer
from nebula.text_files import UnclearText, decode_text

SCHEME = "s3://"
TIMEOUT_S = 30.0
"""Maximum wait for a response, and for the next bytes of a download."""
TRANSFER_TIMEOUTS = 10
"""A whole request may take this many timeouts.
The progress of an upload is not visible, so a large one has no other limit."""
LARGE_UPLOAD_BYTES = 128 << 10
NODE_RETRIES = 5
"""The number of times that a node retries a request, which takes about a second.
Stores respond with 500 and 503 in normal operation."""
MAX_RETRY_PAUSE = timedelta(seconds=1)
"""The pauses between retries are random. With a low maximum, their sum varies little."""
RETRY_S = 60.0
"""A failed request is not repeated later than this after its first attempt."""
STALLED = "<Code>RequestTimeout</Code>"
"""The error of Amazon S3 for a request whose body has stalled."""
PART_BYTES = 16 << 20
"""Size of the parts of `S3Bucket.upload`. S3 allows 10,000 parts, so a file may have 156 GiB."""
MIN_MAPPED_BYTES = 256 << 10
"""Larger downloads are kept outside the heap.
A node never shrinks its heap, and a cache of objects would fragment it."""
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
    "AWS_CREDENTIAL_EXPIRATION": "expiration",
    "AWS_SERVER_SIDE_ENCRYPTION": "server_side_encryption",
    "AWS_SSE_KMS_KEY_ID": "sse_kms_key_id",
    "AWS_SSE_BUCKET_KEY_ENABLED": "sse_bucket_key_enabled",
    "AWS_CHECKSUM_ALGORITHM": "checksum_algorithm",
    "AWS_DISABLE_BULK_DELETE": "disable_bulk_delete",
    "AWS_VIRTUAL_HOSTED_STYLE_REQUEST": "virtual_hosted",
}
"""The field of `BucketKeys` that each variable sets. Of two variables for one field, the later one takes precedence."""
PASSED_ON = (
    "server_side_encryption", "sse_kms_key_id", "sse_bucket_key_enabled", "checksum_algorithm", "disable_bulk_delete"
)  # fmt: skip
"""The fields of `BucketKeys` that obstore takes under the same names."""
TRUE = ("true", "1", "yes", "y", "on")
BOOLEAN = (*TRUE, "false", "0", "no", "n", "off")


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

    def list(self, prefix: str, after: str = "", limit: int | None = None) -> list[StoredObject]:
        """The objects at any depth below the folder `prefix` ("" for all), sorted. Their names include the prefix.

        :param after: only names that sort after this one.
        :param limit: only this many. Up to 1,000 take one request.
        """
        ...

    def get(self, name: str) -> memoryview:
        """The object's content, not copied. :raises ObjectMissing: there is no such object."""
        ...

    def get_range(self, name: str, start: int, end: int) -> bytes:
        """A part of the object's content. :raises ObjectMissing: there is no such object."""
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
    """The bucket and the prefix (without outer slashes) of `s3://BUCKET/PREFIX`.

    :raises InvalidBucket: it is invalid.
    """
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
    expiration: str = ""
    """When temporary keys expire, in ISO 8601."""
    server_side_encryption: str = ""
    sse_kms_key_id: str = ""
    sse_bucket_key_enabled: str = ""
    checksum_algorithm: str = ""
    disable_bulk_delete: str = ""
    virtual_hosted: str = ""
    """Whether the bucket's name is a part of the host name, and not of the path."""

    def address(self, bucket: str) -> str:
        """The URL to which requests are sent."""
        endpoint = self.endpoint.rstrip("/") or f"https://s3.{self.region}.amazonaws.com"
        if self.virtual_hosted.lower() not in TRUE or f"://{bucket}." in endpoint:
            return endpoint
        return endpoint.replace("://", f"://{bucket}.", 1)

    @property
    def has_expired(self) -> bool:
        return bool(self.expiration) and datetime.fromisoformat(self.expiration).astimezone(UTC) < datetime.now(UTC)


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
    _check_options(keys, source)
    return keys


def _check_options(keys: BucketKeys, source: str) -> None:
    """:raises InvalidBucket: an optional variable has an invalid value."""
    for name in ("AWS_SSE_BUCKET_KEY_ENABLED", "AWS_DISABLE_BULK_DELETE", "AWS_VIRTUAL_HOSTED_STYLE_REQUEST"):
        if getattr(keys, VARIABLES[name]).lower() not in ("", *BOOLEAN):
            raise InvalidBucket(f"{name} in {source} is invalid. Use true or false")
    if keys.server_side_encryption not in ("", "AES256", "aws:kms", "aws:kms:dsse", "sse-c"):
        raise InvalidBucket(f"AWS_SERVER_SIDE_ENCRYPTION in {source} is invalid. Use AES256, aws:kms or aws:kms:dsse")
    if keys.sse_kms_key_id and not keys.server_side_encryption.startswith("aws:kms"):
        raise InvalidBucket(
            f"AWS_SSE_KMS_KEY_ID in {source} would not be used. "
            "Set AWS_SERVER_SIDE_ENCRYPTION=aws:kms, or remove the key"
        )
    if keys.checksum_algorithm.upper() not in ("", "SHA256", "CRC64NVME"):
        raise InvalidBucket(f"AWS_CHECKSUM_ALGORITHM in {source} is invalid. Use SHA256 or CRC64NVME")
    if keys.virtual_hosted.lower() in TRUE and re.match(r"https?://(\[|[\d.]+(:|/|$))", keys.endpoint):
        raise InvalidBucket(f"AWS_VIRTUAL_HOSTED_STYLE_REQUEST in {source} needs an endpoint with a host name")
    try:
        _ = keys.has_expired
    except ValueError, OverflowError:
        raise InvalidBucket(
            f"AWS_CREDENTIAL_EXPIRATION in {source} is invalid. Use a time such as 2027-01-31T12:00:00+00:00"
        ) from None


def _with_region_of_role(variables: Mapping[str, str]) -> Mapping[str, str]:
    """Add the region from the environment of a pod or machine, unless the variables name a region, a store or keys."""
    if any(VARIABLES[name] in ("region", "endpoint", "access_key_id") for name in variables.keys() & VARIABLES.keys()):
        return variables
    return {**variables, **{name: os.environ.get(name, "") for name in VARIABLES if VARIABLES[name] == "region"}}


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
        lines = decode_text(content).splitlines()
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


def _describe_error(error: BaseException, keys: BucketKeys) -> str:
    """One line from obstore's message, which has a debug dump and the response. Responses can quote the access key."""
    text = str(error)
    for secret in filter(None, (keys.session_token, keys.secret_access_key)):
        text = text.replace(secret, "***")
    if keys.access_key_id:
        text = re.sub(rf"(?<![\w./-]){re.escape(keys.access_key_id)}(?![\w-])", "***", text)
    server = keys.endpoint or "Amazon S3"
    refused_row = re.search(r'DeleteFailed \{[^}]*?code: "(\w+)",\s*message: "([^"]*)"', text)
    if code := refused_row or re.search(r"<Code>(\w+)</Code>\s*(?:<Message>([^<]*)<)?", text):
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
        self._authorities = b""
        """The content of AWS_CA_BUNDLE."""
        self._required_options: dict[str, str] = {}
        """Fields of `BucketKeys` that the store has turned out to need."""
        if find_spec("obstore") is None:
            raise InvalidBucket(f"{self.url} needs the package obstore. Install it: {install_hint('s3')}")
        if keys_file is not None:
            self._load_keys_file(keys_file)
        elif environ is None and not use_role:
            raise InvalidBucket(f"There are no keys for {self.url}. Name a keys file, or use the machine's role")
        else:
            variables = environ if environ is not None else _with_region_of_role({})
            self._connect(_checked_keys(variables, "the environment or a keys file", use_role))

    def _load_keys_file(self, path: str) -> None:
        content = _read_file(path, MAX_KEYS_FILE_BYTES + 1)
        if content != self._keys_content:
            # A file that is caught empty while it is rewritten must not switch from its keys to the role.
            use_role = self._use_role and (self._keys_content is None or not self._keys.access_key_id)
            variables = _parse_keys_file(content, path)
            self._connect(_checked_keys(_with_region_of_role(variables) if use_role else variables, path, use_role))
            self._keys_content = content

    def _reload(self) -> None:
        """Follow changes of the keys file and of the certificate authorities."""
        try:
            if self._keys_file is not None:
                self._load_keys_file(self._keys_file)
            if self._keys.ca_bundle and _read_file(self._keys.ca_bundle) != self._authorities:
                self._connect(self._keys)
            self.keys_error = None
        except InvalidBucket as error:
            self.keys_error = str(error)

    def _connect(self, keys: BucketKeys) -> None:
        """Switch to these keys. Nothing is sent yet.

        :raises InvalidBucket: they are invalid, and the previous ones stay.
        """
        authorities = _read_file(keys.ca_bundle) if keys.ca_bundle else b""
        self._clients = {False: self._new_client(keys, authorities, is_large_upload=False)}
        self._keys = keys
        self._authorities = authorities

    def _learn(self, **fields: str) -> None:
        with self._lock:
            self._required_options |= fields
            self._clients = {}

    def _new_client(self, keys: BucketKeys, authorities: bytes, is_large_upload: bool) -> Any:
        """An obstore client. Explicit values override what obstore finds in the environment."""
        from obstore.store import S3Store

        keys = replace(keys, **self._required_options)
        endpoint = keys.address(self._bucket)
        config: Any = {"region": keys.region, "endpoint": endpoint, "aws_endpoint_url_s3": endpoint}
        config |= {"skip_signature": False, "virtual_hosted_style_request": keys.virtual_hosted.lower() in TRUE}
        config |= {name: getattr(keys, name) for name in PASSED_ON if getattr(keys, name)}
        timeout = timedelta(seconds=self._timeout_s)
        options: Any = {"timeout": TRANSFER_TIMEOUTS * timeout, "allow_http": endpoint.startswith("http://")}
        if not is_large_upload:
            options["read_timeout"] = timeout
        if authorities:
            options["root_certificate"] = authorities
        credentials: Any = {
            "access_key_id": keys.access_key_id,
            "secret_access_key": keys.secret_access_key,
            "token": keys.session_token or None,
            "expires_at": None,
        }
        retry: Any = {
            "max_retries": self._retries,
            "retry_timeout": min(timeout, timedelta(seconds=RETRY_S)),
            "backoff": {"init_backoff": timedelta(seconds=0.05), "max_backoff": MAX_RETRY_PAUSE, "base": 3},
        }
        try:
            return S3Store(
                self._bucket,
                prefix=self._prefix or None,
                config=config,
                client_options=options,
                retry_config=retry,
                # Unlike keys in `config`, a provider is not combined with a session token from the environment.
                credential_provider=(lambda: credentials) if keys.access_key_id else None,
            )
        except Exception as error:
            raise InvalidBucket(f"The settings for {self.url} are invalid: {_describe_error(error, keys)}") from None

    @contextmanager
    def _request(self, action: str, name: str, is_large_upload: bool = False) -> Iterator[Any]:
        """Yield the client with the current keys, and translate its errors."""
        with self._lock:
            self._reload()
            keys = self._keys
            if is_large_upload not in self._clients:
                self._clients[is_large_upload] = self._new_client(keys, self._authorities, is_large_upload)
            store = self._clients[is_large_upload]
        try:
            yield store
        except BaseException as error:
            # obstore panics at some unexpected responses, and a panic is not an `Exception`.
            if not isinstance(error, Exception) and type(error).__name__ != "PanicException":
                raise
            missing = action == "read" and _is_missing_object(error)
            cause = "the object does not exist" if missing else _describe_error(error, keys)
            message = f"Cannot {action} {f'{self.url}/{name}'.removesuffix('/')}: {cause}"
            if keys.has_expired and not missing:
                message += f"; the keys expired at {keys.expiration}"
            # The original is not chained, because a logged traceback would show its text.
            raise (ObjectMissing if missing else StoreError)(message) from None

    def folders(self, prefix: str) -> list[str]:
        with self._request("list", prefix) as store:
            found = store.list_with_delimiter(prefix.strip("/") or None)["common_prefixes"]
            if not found:
                _check_is_store(store, prefix)
        return sorted(each.rstrip("/").rpartition("/")[2] for each in found)

    def list(self, prefix: str, after: str = "", limit: int | None = None) -> list[StoredObject]:
        with self._request("list", prefix) as store:
            pages = store.list(prefix.strip("/") or None, offset=after or None, chunk_size=min(limit or 1000, 1000))
            found = (
                StoredObject(each["path"], each["size"], round(each["last_modified"].timestamp() * 1000))
                for page in pages
                for each in page
                if each["path"] > after
            )
            if not (objects := sorted(islice(found, limit))):
                _check_is_store(store, prefix)
            return objects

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

    def get_range(self, name: str, start: int, end: int) -> bytes:
        with self._request("read", name) as store:
            return bytes(store.get_range(name, start=start, end=end))

    def put(self, name: str, data: bytes | bytearray | memoryview) -> None:
        self._write(name, len(data) >= LARGE_UPLOAD_BYTES, lambda store: store.put(name, data, use_multipart=False))

    def _write(self, name: str, is_large: bool, send: Callable[[Any], object]) -> None:
        """Send an object. Amazon S3 demands a checksum in a bucket with Object Lock,
        and some other stores refuse one."""
        with self._request("write", name, is_large) as store:
            try:
                return self._repeat_stalled(send, store)
            except Exception as error:
                if not re.search(r"Content-MD5|x-amz-checksum", str(error), re.I) or self._keys.checksum_algorithm:
                    raise
        self._learn(checksum_algorithm="SHA256")
        with self._request("write", name, is_large) as store:
            self._repeat_stalled(send, store)

    def _repeat_stalled(self, send: Callable[[Any], object], store: Any) -> None:
        """Send a request, and repeat it if its body has arrived too slowly. obstore repeats none with status 400."""
        for retries_left in range(self._retries, -1, -1):
            try:
                send(store)
                return
            except Exception as error:
                if not retries_left or STALLED not in str(error):
                    raise

    def exists(self, name: str) -> bool:
        try:
            with self._request("read", name) as store:
                store.get(name)  # The body is not read. A HEAD request would not report a missing bucket.
        except ObjectMissing:
            return False
        return True

    def upload(self, name: str, file: IO[bytes]) -> None:
        """Like `put`, for a file that may be larger than memory."""
        start = file.tell()

        def send(store: Any) -> None:
            file.seek(start)
            store.put(name, file, chunk_size=PART_BYTES, max_concurrency=2)

        self._write(name, True, send)

    def delete(self, names: Sequence[str]) -> None:
        if not names:
            return
        folder = posixpath.commonpath(names)
        with self._request("delete", folder) as store:
            try:
                return self._repeat_stalled(partial(_delete, names=names), store)
            except Exception as error:
                is_unsupported = re.search(r"NotImplemented|MethodNotAllowed|status code: (400|405|501)", str(error))
                if not is_unsupported or STALLED in str(error):
                    raise
        with self._lock:
            keys = replace(self._keys, disable_bulk_delete="true")
        with self._request("delete", folder):
            _delete(self._new_client(keys, self._authorities, is_large_upload=False), names)
        self._learn(disable_bulk_delete="true")  # only now, because a status of 400 may have had another reason


def _delete(store: Any, names: Sequence[str]) -> None:
    try:
        store.delete([*names])
    except Exception as error:
        if not _is_missing_object(error):
            raise
        # Some stores, such as Garage, report missing objects. That hides the outcome for the others.
        for name in names if len(names) > 1 else ():
            _delete(store, [name])


def _is_missing_object(error: BaseException) -> bool:
    """Whether the store has reported a missing object. A gateway in front of it can respond with status 404 too."""
    return "NoSuchKey" in str(error)


def _check_is_store(store: Any, prefix: str) -> None:
    """Confirm an empty listing. obstore also reads a gateway's page with status 200 as one.

    :raises Exception: the server does not refuse to read an object that cannot exist.
    """
    try:
        store.get(posixpath.join(prefix.strip("/"), uuid4().hex))
    except Exception as error:
        if "<Code>" not in str(error):
            raise
    else:
        raise OSError("the response is not that of an object store. Check the endpoint, and any proxy in front of it")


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

    :param keys_file: a file of `VARIABLES`.
        It is read before each request; while it is invalid, the last valid keys stay in use.
    :param use_role: without keys, get credentials from the machine's role,
        and by default the region from the process's environment.
    :param environ: variables to use if there is no keys file.
    :param retries: how often a request is repeated after a connection error or a status of 5xx.
    :raises InvalidBucket: the URL or the keys are invalid or missing, or obstore is not installed.
    """
    return S3Bucket(url, keys_file, use_role, environ, retries, timeout_s)
