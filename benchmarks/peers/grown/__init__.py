"""The parts of `benchmarks/grown.py`.

- `population`: the topics and clients at a given scale;
- `servers`: the systems, with TLS, SCRAM and ACLs;
- `clients`: runs the clients, which are written in Go (`../traffic/franz/grown`);
- `changes`: an administrator's changes;
- `monitors`: CPU time, memory and scrapes;
- `scenario`: the phases of one run;
- `report`: its figures and tables.
"""
