"""The health problems of the windows in which records with an ID are stored once."""

from collections.abc import Iterator

from nebula.broker.health.problem_kinds import ProblemKind
from nebula.broker.health.problems import HealthProblem, health_problem
from nebula.broker.kafka.conditions.id_tables import IdTables
from nebula.cluster.configs import ID_WINDOW_MS, ID_WINDOW_RECORDS
from nebula.errors.words import format_count, format_duration
from nebula.model import NodeName


def id_window_problems(tables: IdTables, node: NodeName) -> Iterator[HealthProblem]:
    """One problem for each topic that forgets IDs early, and one if the node lacks memory for them."""
    for topic, table in {each.replica.tp.topic: each for each in tables.shortened() if each.replica.tp}.items():
        if table.floor > table.replica.log_start:
            cause = f"remembers only the IDs of its last {format_count(table.window.records, 'record')}"
            todo = f"Raise the topic's {ID_WINDOW_RECORDS}"
        else:
            cause, todo = "has deleted recent records, and with them their IDs", "Raise the topic's retention limits"
        text = (
            f"{table.replica.name} {cause}. A record that is repeated within "
            f"{format_duration(table.window.ms / 1000)} may be stored again."
        )
        yield health_problem(ProblemKind.ID_WINDOW, topic, text, f"{todo}, or lower its {ID_WINDOW_MS}.")
    if tables.lacks_memory:
        text = (
            f"The IDs of the partitions that {node} leads exceed {tables.max_bytes >> 20} MiB. "
            "They are read from the logs again and again, which delays records with an ID."
        )
        todo = f"Raise the setting max_memory, or lower the topics' {ID_WINDOW_RECORDS}."
        yield health_problem(ProblemKind.ID_WINDOW, node, text, todo)
