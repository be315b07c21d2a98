"""`nebula apply`: makes a cluster match a TOML file of topics, configs, users, ACLs and quotas.

The command keeps no state of its own. Each run reads the file and the cluster, and plans the difference. So a second
run plans nothing, and an interrupted run is finished by the next.

1. Nothing changes before the whole file is valid, by Nebula's rules and by the cluster's own validation.
2. No topic and no user is deleted. ACLs, quotas and configs are removed only with `--prune`.
3. The order of the changes makes every interruption safe. No state in between deletes records, or grants a permission,
   that neither the former nor the final state does.
4. Success is reported once the cluster has been read again, and matches.

- `command`: the options and the output. Start here.
- `declaration`: the content of a file. `parsing` reads and validates it, and `locations` finds the line of a mistake.
- `current`: the cluster's state, read with the `StateReader` of backups. `export` writes it as a file.
- `plan`: the difference between the two, as ordered changes. It makes no requests.
  `own_access` refuses a plan that would lock out its user.
- `execution`: lets the cluster validate a plan, and carries it out, with the requests of a restore (`ClusterAccess`).

Two runs at once do not lock each other out. If their files differ, one of them reports that the cluster does not match.
"""
