"""The client's admin requests.

- `admin`: topics, configs, replicas and quotas. `users`: users and their passwords.
- `groups`: the members, lag and offsets of groups.
- `record_counts`: counts records for previews. `authorized_operations`: checks permissions for them.
- `operations`: Nebula's reports and orders. `config_tunnel`: the same for older nodes.
- `acls`: ACLs.
- `open_transactions`: lists and aborts transactions.
- `bulk_requests`: requests for many topics or groups at once.
- `letter_topics`: creates dead letter topics.
"""
