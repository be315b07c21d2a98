"""What a Kafka client may ask of this node, from its connection to the answer.

Begin with `api_table`, the table of all calls: method, rights, rows, changes. Each method belongs to a class in `apis`, which has the parts
that it uses, and gets a `Caller` (who asks). It raises what is wrong, and `refusals` alone knows Kafka's code for that.

- `host`: puts this wing and the coordinators together.
- `server`: client connections and the order of their answers. `connection`: what the others must know of one. `connection_limits`: how many
  there may be, their memory, and when they end. `client_sockets`: clients on the fast path, and the responses that a
  connection waits for.
- `auth`: authentication, authorization and the audit log. `quotas`: how much it has had, and how long it has to wait.
- `rows`: the lists in requests, each row by itself, and long ones in slices.
- `reference`: the manual's tables of calls and rights.
- `fetch_sessions`: the partitions that consumers fetch. `fetch_handover`: how they get to the fast path and back.
- `partition_servers`: which replica may serve what. `long_poll`: requests that wait for records.
- `pattern_topics`: topics that consumers subscribe to by a regular expression. `topic_automaton`: matches them without RE2.
- `publish`: publishing from within the process, also of what share groups give up.
- `schema_topic`: the schemas that are registered, and topics that take no others.
"""
