"""The `nebula` command.

`main` lists the top-level commands, and imports only the one that runs. Most are modules of `commands`; `apply`,
`doctor` and `generate` have packages of their own. Procedures of several steps are in `nebula.operations` and
`nebula.backup`. The other modules are shared by the commands:

- Running a command: `command_groups`, `running`, `arguments`, `examples`, and `names` for shell completion.
- Connecting: `cluster`, `context_files`, `first_start` and `bucket_access`.
- Describing a cluster's state: `health`, `group_life`, `mirror_status` and `celery_priorities`.
- Input: `record_lines`, `csv_records`, `record_import`, `sql_topics` and `sql_export`.
- Output: `output`, `terminal`, `advice`, `record_format`, `record_decoding` and `settings_reference`.
- The traffic of `nebula demo --keep`: `demo_shop` and `demo_counter`.
"""
