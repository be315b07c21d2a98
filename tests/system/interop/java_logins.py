"""The authentication settings of Kafka's Java client: the files that its tools take as ``--command-config``."""

from pathlib import Path

SECURITY = "org.apache.kafka.common.security"


def by_password(user: str, password: str, mechanism: str = "SCRAM-SHA-256", more: str = "") -> str:
    """A user's name and password."""
    module = "plain.PlainLoginModule" if mechanism == "PLAIN" else "scram.ScramLoginModule"
    return _by(mechanism, f'{module} required username="{user}" password="{password}"{more}')


def by_token(file: str) -> str:
    """An identity provider's token. Java reads the file again for each session."""
    handler = f"{SECURITY}.oauthbearer.OAuthBearerLoginCallbackHandler"
    refresh = "sasl.login.refresh.min.period.seconds=1\nsasl.login.refresh.buffer.seconds=1\n"
    where = f"sasl.login.callback.handler.class={handler}\nsasl.oauthbearer.token.endpoint.url=file://{file}\n"
    return _by("OAUTHBEARER", "oauthbearer.OAuthBearerLoginModule required") + where + refresh


def by_certificate(file: str) -> str:
    """A certificate, with its key in the same file."""
    return f"security.protocol=SSL\nssl.keystore.type=PEM\nssl.keystore.location={file}\n"


def _by(mechanism: str, login: str) -> str:
    return f"security.protocol=SASL_SSL\nsasl.mechanism={mechanism}\nsasl.jaas.config={SECURITY}.{login};\n"


def written(path: str, login: str, trusted: str) -> str:
    """The file for a tool: how to log in, and which authority's nodes to trust."""
    Path(path).write_text(f"ssl.truststore.type=PEM\nssl.truststore.location={trusted}\n{login}")
    return path
