"""The `nebula` command.

`main` lists the top-level commands, and imports only the one that runs. Most are modules of `commands`; `apply`,
`doctor`, `generate` and `mirror` have packages of their own. The other modules are shared by the commands:

- Running a command: `command_groups`, `running`, `arguments`, `examples`, and `names` for shell completion.
- Connecting: `cluster`, `context_files`, `first_start` and `bucket_access`.
- Reading a cluster's state: `reports`, `report_paths`, `health`, `group_life`, `upgrade_state` and `celery_priorities`.
- Reassigning replicas: `replica_moves`.
- Input and output: `output`, `advice`, `record_lines`, `record_format`, `sql_topics` and `settings_reference`.
"""
