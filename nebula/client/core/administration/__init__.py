"""The client's admin requests.

- `admin`: topics, configs, replicas, quotas and users.
- `groups`: the members, lag and offsets of groups.
- `acls`: ACLs.
- `open_transactions`: lists and aborts transactions.
- `bulk_requests`: requests for many topics or groups at once.
- `letter_topics`: creates dead letter topics.
"""
