"""The API versions of Apache Kafka 4.4: those that kafka-python lists for 4.3, and the additions.

`tests.system.interop.test_message_definitions` compares them with the definitions in Kafka's jar.
"""

from kafka.protocol.broker_version_data import BROKER_API_VERSIONS

KAFKA_4_3: dict[int, tuple[int, int]] = BROKER_API_VERSIONS[4, 3]
"""The lowest and highest version by API key."""
CHANGED_IN_4_4 = {18: (0, 5), 28: (0, 6), 42: (0, 3), 88: (0, 1), 89: (0, 1), 93: (0, 0), 94: (0, 0)}
KAFKA_4_4 = KAFKA_4_3 | CHANGED_IN_4_4


def is_new_in_4_4(api_key: int, version: int) -> bool:
    """Whether Kafka 4.3 lacks this version."""
    return api_key in CHANGED_IN_4_4 and version > KAFKA_4_3.get(api_key, (0, -1))[1]
