"""The life cycle of a node's child services, which `broker/node.py` creates and runs.

The interface, which every layer may import:

- `service`: `NodeService`, the base class of the children, with the steps of their start and stop.
- `operations`: the declarations of reports and orders, for which the Kafka protocol has no API.
  `broker/kafka/operations.py` executes them.

The assembly, which imports every layer:

- `start_checks`: the checks of the settings, before there is a node.
- `older_peers`: the check that no peer runs an older release, before a data directory is migrated.
- `components`: the services that every node needs for its log.
- `features`: creates the others: mirrors, schedules, tiers, the registry, the HTTP API and the console.
"""
