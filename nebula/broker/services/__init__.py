"""The interface between a node and its child services.

- `service`: `NodeService`, the base class of the children, with their life cycle.
- `operations`: the declarations of reports and orders, for which the Kafka protocol has no API.
- `problems`: the health problems that a service reports. `problem_kinds`: the table of their kinds.

`broker/node.py` creates and runs the services, and `broker/kafka/operations.py` executes their operations.
"""
