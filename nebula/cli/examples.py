"""An example or two for every command, as its help shows them. A test runs them as far as that needs no cluster."""

from __future__ import annotations

import click

EXAMPLES: dict[str, tuple[str, ...]] = {
    "": ("nebula dev", "nebula produce alerts -m Hello", "nebula consume alerts -e", "nebula doctor"),
    "version": ("nebula version",),
    "demo": ("nebula demo", "nebula demo --keep --any-port"),
    "storm": (
        "nebula storm --seed 7", "nebula storm --minutes 5 --faults kill,cut --directory ./storm",
        "nebula storm --faults link-outage --nodes 5",
    ),
    "dev": ("nebula dev", "nebula dev --nodes 3 --any-port", "nebula dev --data-dir ./kept"),
    "test": ("nebula test --faults 20 -- go test ./...", "nebula test --exclude-topic orders -- npm test"),
    "topic": ("nebula topic list", "nebula topic create orders -p 6"),
    "topic create": ("nebula topic create orders -p 6 -r 3", "nebula topic create users -c cleanup.policy=compact"),
    "topic list": ("nebula topic list", "nebula topic list --all -o json"),
    "topic describe": ("nebula topic describe orders", "nebula topic describe orders --configs"),
    "topic alter": ("nebula topic alter orders -c retention.ms=3d", "nebula topic alter orders -p 12"),
    "topic delete": ("nebula topic delete orders", "nebula topic delete orders --yes"),
    "topic trim": ("nebula topic trim orders 0 1500", "nebula topic trim orders-0 end --yes"),
    "topic move": ("nebula topic move orders n1,n2,n3", "nebula topic move orders-0 n2,n3"),
    "topic recreate": ("nebula topic recreate scratch", "nebula topic recreate scratch-0 --yes"),
    "topic produce": ("echo 'k1=hello' | nebula topic produce orders -K =", "nebula topic produce orders -m hello"),
    "topic consume": (
        "nebula topic consume orders -e -f '%p %o %k %s\\n'",
        "nebula topic consume orders -g billing -n 10",
        "nebula topic consume orders payments -s -10",
        "nebula topic consume orders -s 10m --grep failed -f '%D %k %s\\n'",
        "nebula topic consume orders --from 2026-11-25 --until 2026-11-26 -J",
    ),
    "topic resend": (
        "nebula topic resend orders-dead",
        "nebula topic resend orders-dead --group billing --yes",
        "nebula topic resend orders-dead --to billing-retries --yes",
    ),
    "schema": ("nebula schema list", "nebula schema show orders-value"),
    "schema list": ("nebula schema list", "nebula schema list orders-value -o json"),
    "schema show": ("nebula schema show orders-value", "nebula schema show orders-value 1"),
    "schema register": ("nebula schema register orders-value order.avsc",),
    "schema check": ("nebula schema check orders-value order.proto -r money.proto=money",),
    "schema compatibility": ("nebula schema compatibility", "nebula schema compatibility full -s orders-value"),
    "schema delete": ("nebula schema delete orders-value 1",),
    "group": ("nebula group list", "nebula group lag billing"),
    "group list": ("nebula group list",),
    "group describe": ("nebula group describe billing", "nebula group describe billing --configs"),
    "group pause": ("nebula group pause workers", "nebula group pause workers --for 10m"),
    "group resume": ("nebula group resume workers",),
    "group alter": (
        "nebula group alter workers -c nebula.max.jobs.per.second=100",
        "nebula group alter workers -c share.delivery.count.limit=10",
        "nebula group alter --defaults -c share.record.lock.duration.ms=60s",
    ),
    "group lag": ("nebula group lag billing", "nebula group lag", "nebula group lag billing --watch"),
    "group reset": (
        "nebula group reset billing -t orders --to earliest",
        "nebula group reset billing -t orders -p 0 --to 1500 --yes",
    ),
    "group delete": ("nebula group delete billing --yes",),
    "group remove-member": ("nebula group remove-member billing worker-3 --yes",),
    "sql": (
        "nebula sql 'select _key, sum(amount) from orders group by _key' -s 1h",
        "nebula sql 'select * from orders' -o orders.parquet",
    ),
    "txn": ("nebula txn list", "nebula txn abort billing-1 --yes"),
    "txn list": ("nebula txn list", "nebula txn list -o json"),
    "txn abort": ("nebula txn abort billing-1", "nebula txn abort billing-1 --yes"),
    "schedule": ("nebula schedule status", "nebula schedule list reminders"),
    "schedule create": ("nebula schedule create reports nightly -m sales --cron '0 3 * * *' --zone Europe/Berlin",
        "nebula schedule create probes ping -m ping --every 5m",
        "nebula schedule create reminders invoice-7 -k bob -m 'Please pay' --at 14d"),
    "schedule status": ("nebula schedule status", "nebula schedule status reminders -o json"),
    "schedule list": ("nebula schedule list reminders", "nebula schedule list reminders --limit 10"),
    "schedule reconcile": ("nebula schedule reconcile reminders",),
    "schedule cancel": ("nebula schedule cancel reminders invoice-7",),
    "mirror": ("nebula mirror create old", "nebula mirror status old", "nebula mirror promote old"),
    "mirror create": ("nebula mirror create old", "nebula mirror create old --topics 'orders.*|_schemas' --access"),
    "mirror status": ("nebula mirror status", "nebula mirror status old --partitions"),
    "mirror verify": ("nebula mirror verify old", "nebula mirror verify old --running --records"),
    "mirror promote": ("nebula mirror promote old", "nebula mirror promote old --accept losses",
        "nebula mirror promote old --now"),
    "mirror delete": ("nebula mirror delete old --yes",),
    "backup": ("nebula backup create ./kept", "nebula backup restore ./kept"),
    "backup create": (
        "nebula backup create ./kept",
        "nebula backup create orders.tar -t orders",
        "nebula backup create s3://events/prod --s3-keys-file s3.env",
    ),
    "tier": ("nebula tier check",),
    "tier check": ("nebula tier check", "nebula tier check -o json"),
    "tier grace": ("nebula tier grace", "nebula tier grace 7d"),
    "tier purge": ("nebula tier purge", "nebula tier purge clicks --yes"),
    "tier adopt": ("nebula tier adopt",),
    "tier skip": ("nebula tier skip clicks 0 1500 --yes",),
    "backup list": ("nebula backup list ./kept",),
    "backup restore": (
        "nebula backup restore ./kept -b 10.0.0.9:7001",
        "nebula backup restore ./kept -t orders=orders-of-monday --at 2026-11-23",
        "nebula backup restore s3://events/prod --s3-keys-file s3.env",
    ),
    "backup check": ("nebula backup check ./kept",),
    "acl": ("nebula acl add alice read,write topic orders", "nebula acl check alice read topic orders"),
    "acl list": ("nebula acl list", "nebula acl list alice"),
    "acl add": (
        "nebula acl add alice read,write topic orders. --prefix",
        "nebula acl add billing read group billing",
        "nebula acl add '*' read topic secrets --deny",
    ),
    "acl remove": ("nebula acl remove alice", "nebula acl remove alice write topic orders --yes"),
    "acl check": ("nebula acl check alice read topic orders",),
    "quota": ("nebula quota list", "nebula quota set --user alice producer_byte_rate=1000000"),
    "quota list": ("nebula quota list",),
    "quota set": (
        "nebula quota set --user alice producer_byte_rate=1000000",
        "nebula quota set --ip '*' connection_creation_rate=50",
    ),
    "quota remove": ("nebula quota remove --user alice", "nebula quota remove --client app consumer_byte_rate"),
    "bench": ("nebula bench publish", "nebula bench latency -r 1000"),
    "bench publish": ("nebula bench publish -n 100000 -s 1000", "nebula bench publish speed -z zstd"),
    "bench consume": ("nebula bench consume",),
    "bench latency": ("nebula bench latency -r 1000 -t 10",),
    "login": ("nebula login secret -b 10.0.0.1:7001", "nebula login data_n1/secret"),
    "members": ("nebula members", "nebula members -b 10.0.0.1:7001,10.0.0.2:7001"),
    "members list": ("nebula members list",),
    "members drain": ("nebula members drain n4", "nebula members drain n4 --fewer"),
    "members undrain": ("nebula members undrain n4",),
    "members balance": (
        "nebula members balance", "nebula members balance --throttle 50m --yes",
        "nebula members balance --replicas 3 --yes",
    ),
    "members spread": ("nebula members spread", "nebula members spread --yes"),
    "members remove": ("nebula members remove n4", "nebula members remove n4 --yes"),
    "leader": ("nebula leader", "nebula leader orders 2"),
    "raft": ("nebula raft", "nebula raft orders-0", "nebula raft -w"),
    "doctor": ("nebula doctor", "nebula doctor -v -b 10.0.0.1:7001", "nebula doctor --bundle"),
    "explain": ("nebula explain orders-0", "nebula explain billing"),
    "log": ("nebula log ls ./data_n1", "nebula log verify ./data_n1"),
    "log ls": ("nebula log ls ./data_n1",),
    "log verify": ("nebula log verify ./data_n1",),
    "log dump": ("nebula log dump ./data_n1/partitions/00000001-orders-0 --offset 1500 -n 10",),
    "log rescue": ("nebula log rescue ./data_n3 -b 10.0.0.9:7001", "nebula log rescue ./data_n3 -t orders --yes"),
    "apply": (
        "nebula apply cluster.toml", "nebula apply cluster.toml --prune --yes", "nebula apply --export cluster.toml",
    ),
    "upgrade": ("nebula upgrade", "nebula upgrade --yes"),
    "user": ("nebula user add alice", "nebula user list"),
    "user add": ("nebula user add alice", "nebula user add alice --generate-file alice.password --if-not-exists"),
    "user list": ("nebula user list",),
    "user passwd": ("nebula user passwd alice", "nebula user passwd alice --password-file new.txt"),
    "user remove": ("nebula user remove alice --yes",),
    "secret": ("nebula secret rotate --yes", "nebula secret certificate > ca.pem"),
    "secret rotate": ("nebula secret rotate --yes",),
    "secret certificate": ("nebula secret certificate > ca.pem",),
    "token": ("nebula token create", "nebula token list"),
    "token create": ("nebula token create",),
    "token list": ("nebula token list",),
    "token revoke": ("nebula token revoke 1f0c9a3e",),
    "context": ("nebula context add prod 10.0.0.1:7001,10.0.0.2:7001", "nebula context use prod"),
    "context list": ("nebula context list",),
    "context add": (
        "nebula context add prod 10.0.0.1:7001,10.0.0.2:7001",
        "nebula context add eu 10.1.0.1:7001 --ca ca.pem",
    ),
    "context use": ("nebula context use prod",),
    "context remove": ("nebula context remove prod",),
    "errors": ("nebula errors", "nebula errors NEB-2107", "nebula errors NotLeader"),
    "config": ("nebula config topic", "nebula config check nebula.toml"),
    "config topic": ("nebula config topic", "nebula config topic retention.ms"),
    "config node": ("nebula config node", "nebula config node peers"),
    "config check": ("nebula config check nebula.toml",),
    "generate": ("nebula generate grafana > nebula.json",),
    "generate systemd": ("nebula generate systemd --id n1 --user nebula --config /etc/nebula.toml > nebula.service",),
    "generate prometheus": ("nebula generate prometheus 10.0.0.1:8001 10.0.0.2:8001",
        "nebula generate prometheus --alerts"),
    "generate grafana": ("nebula generate grafana > nebula.json",),
    "completion": ('eval "$(nebula completion bash)"', "nebula completion fish | source"),
}  # fmt: skip
"""Path of the command (without `nebula`) → lines for a shell."""

NUMBERS = ("integer", "integer range", "float", "float range")


def with_examples(command: click.Command, path: str) -> click.Command:
    """Add examples to the help of `command` and its subcommands, and write NUMBER for what numeric options take."""
    lines = EXAMPLES.get(path)
    if lines is not None:
        command.epilog = "\b\n" + "\n".join(
            (f"Example{'s' if len(lines) > 1 else ''}:", *(f"  {line}" for line in lines))
        )
    for parameter in command.params:
        if isinstance(parameter, click.Option) and parameter.metavar is None and parameter.type.name in NUMBERS:
            parameter.metavar = "NUMBER"
    for name, each in getattr(command, "commands", {}).items():
        with_examples(each, f"{path} {name}")
    return command
