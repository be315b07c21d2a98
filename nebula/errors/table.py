"""The meaning of every error code, as text: the one place where causes and remedies are written.

``NEB-CODE Name [kafka N …] [again]`` opens an entry. Its ``what:`` line says what happened, its ``do:`` line what a
person can do about it. `kafka` lists the error codes of Kafka's protocol that a client turns into this one. `again`
means that trying again can help.

0xxx Nebula itself · 10xx records and producers · 11xx topics · 12xx start of a node · 13xx disks · 14xx groups · 2xxx
between nodes, 24xx the console · 30xx reaching a node · 31xx what a node answers · 32xx publishing · 33xx consuming ·
34xx backups · 9xxx testing.
"""

TEXT = """
NEB-0000 NebulaError
  what: The base class of all errors that Nebula raises.
  do: Read the message. If it has no more specific code, report it together with the traceback.
NEB-0001 InvariantBroken
  what: An internal consistency check failed. The affected partition was stopped; other partitions keep running.
  do: Copy the node's data directory and log, restart the node, and report the error. The cause is a bug, or a faulty disk or memory.
NEB-1001 InvalidBatch kafka 2 again
  what: A record batch is invalid: its length, magic byte, checksum or compression is wrong.
  do: If it recurs at one offset, run `nebula log verify` on the leader's directory. If a producer sent it, check its client library.
NEB-1002 DecodeError
  what: Data received from the network could not be decoded.
  do: Check that the host and port belong to a Kafka or Nebula client listener, and that no proxy alters the traffic.
NEB-1003 RefusedBatch kafka 87 43
  what: The broker rejected produced data: it has several batches, a control batch, a record without a key for a compacted topic, or a refused schedule.
  do: Correct what the message names; sending the same record again does not help by itself.
NEB-1007 InvalidTimestamp kafka 32
  what: A record's timestamp differs from the broker's clock by more than the topic allows.
  do: Correct the producer's or the node's clock, or raise the topic's message.timestamp.before.max.ms or message.timestamp.after.max.ms.
NEB-1010 ProducerError
  what: A batch's producer id, epoch or sequence number conflicts with the producer's earlier batches. The batch was not stored.
  do: The Python client requests a new producer id automatically. With another client, restart the producer.
NEB-1011 OutOfOrderSequence kafka 45 59
  what: The batch was not stored: an earlier one is missing from the log, or an earlier transaction has used its sequence number.
  do: Publish the failed records again if their order allows it. If the error recurs, check whether the topic was deleted and recreated.
NEB-1012 InvalidProducerEpoch kafka 47 90
  what: This producer was fenced by a newer producer with the same id, and can no longer publish.
  do: Make sure that no other producer uses the same transactional id, then restart this producer.
NEB-1013 TransactionMismatch kafka 48
  what: A batch does not match its producer's transaction state: no transaction is open in this partition, or the batch is outside it.
  do: Abort the transaction, and publish its records again in a new transaction.
NEB-1014 CoordinatorFenced kafka 52
  what: A transaction coordinator tried to end a transaction after a newer coordinator had replaced it.
  do: No action is needed. The new coordinator ends the transaction.
NEB-1015 TransactionRefused kafka 49 50 55 120
  what: The transaction coordinator rejected a request: the producer does not own the transactional id, or the transaction is not open.
  do: Read the reason in the message. Abort the transaction or restart the producer. Its transaction timeout may exceed the maximum.
NEB-1101 TopicRefused
  what: The controller rejected a request to create, alter or delete a topic.
  do: Read the reason in the message. `nebula topic describe TOPIC` shows the topic's current state.
NEB-1102 InvalidConfig kafka 40
  what: A config is unknown, or its value is invalid.
  do: Correct the config that the message names. `nebula config topic` lists all topic configs and their valid values, and `nebula group describe GROUP -c` a group's configs.
NEB-1103 InvalidTopic kafka 17
  what: The topic name is invalid.
  do: Choose a name of 1 to 249 letters, digits, '.', '_' or '-', other than '.' and '..'.
NEB-1104 TopicExists kafka 36
  what: A topic with this name already exists.
  do: Use the existing topic, or choose another name. `nebula topic delete TOPIC` frees the name, but deletes all its records.
NEB-1105 InvalidPartitions kafka 37
  what: The partition count is below 1, exceeds the limit of the topic or the cluster, or is not higher than the current count.
  do: Choose a count within the range in the message. The partition count of an existing topic can only be increased.
NEB-1106 InvalidReplication kafka 38 39
  what: The replication factor exceeds the number of nodes, or the replica assignment names a node that does not exist or is drained.
  do: Choose nodes that exist and are not drained (see `nebula members`), start more nodes, or lower the replication factor.
NEB-1107 NoSuchTopic kafka 3 100 103 again
  what: The topic or partition does not exist, or this broker does not have its metadata yet.
  do: Check the name and the partition count with `nebula topic list`. To create the topic, run `nebula topic create`.
NEB-1108 ConfigRefused
  what: The configs cannot be altered: the topic or broker does not exist, a config is repeated, or it cannot be set per broker.
  do: Read the reason in the message. Set topic defaults for the whole cluster (`--entity-default`), not for one broker.
NEB-1109 NoReassignment kafka 85
  what: The partition has no reassignment to cancel.
  do: No action is needed. `kafka-reassign-partitions --list` shows the reassignments in progress.
NEB-1110 LeaderNotMoved kafka 80 83 84 again
  what: Leadership was not transferred: the preferred replica is already the leader, is down, or has not caught up.
  do: Check the nodes with `nebula members`. Leadership returns to the preferred replica automatically once it has caught up.
NEB-1111 OlderNodes
  what: The change requires a newer release of Nebula on all nodes, and the cluster's upgrade is not finalized.
  do: Upgrade all nodes, then run `nebula upgrade`. `nebula doctor` lists the nodes that still run an older release.
NEB-1112 TopicNotWritable again
  what: The topic accepts no records from producers, because it is a mirror or is being restored. Clients get NOT_ENOUGH_REPLICAS.
  do: Wait until the restore has finished, or promote the mirror with `nebula mirror promote`.
NEB-1113 TopicProtected kafka 73
  what: The topic is protected from deletion, or an Apache Kafka broker has delete.topic.enable=false.
  do: If all its records are to be deleted, remove the protection first with `nebula topic alter TOPIC --unset nebula.deletion.protection`.
NEB-1120 MirrorRefused
  what: A mirror cannot be created, promoted or kept up to date.
  do: Read the reason in the message. `nebula mirror status NAME` shows the state of each topic.
NEB-1200 StartRefused
  what: The node cannot start with these settings. Nothing was changed.
  do: Read the message, which names the cause and how to fix it.
NEB-1201 DirectoryUnusable
  what: The data directory cannot be created or written.
  do: Give the node's user write permission on the directory, or choose another directory with --data-dir.
NEB-1202 PortInUse
  what: A port that the node needs (P, P+1000, P+2000, P+3000, or the port of a --listen flag) is already in use.
  do: Stop the other process (`ss -ltnp` shows it) or choose another --port.
NEB-1203 WrongDirectory
  what: The data directory belongs to another node or cluster.
  do: Start the node with the id in the message, or choose another --data-dir.
NEB-1204 IdentityLost
  what: The data directory contains partitions, but identity.json, which identifies their node, is missing or corrupt.
  do: Restore identity.json. Otherwise give the node a new --data-dir, and keep the old one: it may have the only copy of a partition.
NEB-1205 ForeignCluster
  what: A peer belongs to a different cluster. A node does not start if all its peers do, or if it runs alone and is a member of theirs.
  do: Check --peers and --data-dir on both nodes. To move a node to another cluster, give it a new --data-dir, and keep the old one.
NEB-1206 BadSetting
  what: A flag, environment variable or configuration file key is unknown, or its value is invalid.
  do: Correct the setting that the message names. `nebula config node` lists all settings.
NEB-1207 DirectoryInUse
  what: Another process is using this data directory.
  do: Stop that process first, or give this node its own directory with --data-dir.
NEB-1208 NoRoomToStart
  what: The data directory's disk is too full for the node to save its Raft votes.
  do: Enlarge that disk, or free a few MiB outside the data directory. Then start the node again.
NEB-1209 NotSecured
  what: The cluster secret is missing, is readable by other users, or is too weak.
  do: Give the node its cluster's secret (--secret-file, mode 600) or a token (--join). For a new cluster: `openssl rand -hex 32`.
NEB-1210 DuplicateNodeId
  what: Another process is running with this node's id, and the other nodes are connected to that process.
  do: Stop one of the two, and give each node a unique --id and its own --data-dir. Never run a copy of another node's directory.
NEB-1211 NewerData
  what: The data directory was written by a newer release of Nebula, and its cluster uses features that this release does not support.
  do: Start the node with the newer release. A rollback is not possible after `nebula upgrade`.
NEB-1212 ReleaseTooOld
  what: A node's release does not support the level that its cluster has finalized, or is too old to run beside this release.
  do: Install the other nodes' release on a node that `nebula doctor` names. To upgrade from before 0.8.0, stop all nodes first.
NEB-1213 AddressUnavailable again
  what: The node is to listen on an address that the machine does not have at present. It exits with status 75, and systemd restarts it.
  do: Compare --host and the listeners with `ip address`. If the address comes up late, as with DHCP or a VPN, no action is needed.
NEB-1290 UnsupportedPlatform
  what: The feature is not available on this operating system. The broker needs Linux or macOS; `--workers` and `nebula storm` need Linux.
  do: Run it in WSL 2 or in a Linux container. The client and the other commands work on Linux, macOS and Windows.
NEB-1301 StorageFailed kafka 56 again
  what: A write or fsync failed, and the node has stopped. Clients also get this code for a full disk, and for an unreadable bucket.
  do: Run `nebula doctor`, which names a full disk or a failing bucket. If a node has stopped, check its disk (`dmesg`), and start it.
NEB-1302 UnsafePath
  what: A name resolves to a path outside the data directory.
  do: Choose a name without path components. If a file on disk has this name, Nebula did not write it.
NEB-1303 CorruptLog
  what: The log on disk is corrupt: data that was fsynced has changed, is missing, or cannot be read.
  do: Check the disk. The node keeps the intact data and fetches the rest from the other replicas automatically, without a restart.
NEB-1304 ReplicaBroken
  what: A replica has stopped because of an error. The partition's other replicas keep running.
  do: Read the error in the node's log. Corrupt files are repaired automatically; after any other error, restart the node.
NEB-1305 NotALog
  what: The directory contains no readable partition.
  do: Specify a node's --data-dir, or one of the directories in its `partitions` subdirectory.
NEB-1306 DiskFull again
  what: The disk of the partition's leader is full, or no quorum of its replicas has disk space. Produce requests are rejected; consumers, workers, elections and administration continue.
  do: Enlarge the full disks, or remove unrelated files; writes then resume. `nebula doctor` names the largest topics, and commands that delete their old records.
NEB-1307 CachedRecordsLost
  what: A power failure lost records of a topic with write.caching=true, because a quorum had them only in memory.
  do: The records cannot be recovered; publish them again if you can. Set write.caching=false on topics that must not lose records.
NEB-1308 NoMoreFiles again
  what: The node has reached its limit of open files, and rejects produce requests for now. No data is lost; reads and elections continue.
  do: Raise the limit of open files (ulimit -n, LimitNOFILE), or find the clients that open too many connections.
NEB-1309 NotLocal again
  what: The records are only in tiered storage, and the partition's leader cannot read them from the bucket now. Nothing is skipped.
  do: Try again. If the error continues, run `nebula doctor`, which reports a failing store and missing or corrupt objects.
NEB-1320 NodeUnfit
  what: A running node has failed a fitness check, such as a hung disk or a cut link. It hands its leaderships to fitter nodes, if it can.
  do: Run `nebula doctor`, which names the fault and the node. The node takes its leaderships back once it passes the check again.
NEB-1401 GroupError
  what: The group coordinator rejected the request.
  do: Read the reason in the message. `nebula group describe GROUP` shows the group's state and members.
NEB-1402 UnknownMember kafka 25 110 again
  what: The member is no longer in the group: it sent no heartbeat within its session timeout, or it left.
  do: The Python client rejoins automatically. If the error recurs, raise session_timeout, or find out what blocks the consumer.
NEB-1403 RebalanceInProgress kafka 22 27 113 again
  what: The group is rebalancing, and the request belongs to the previous assignment.
  do: Retry after the rebalance. Records after the last committed offset may be delivered again, to another member.
NEB-1404 NotCoordinator kafka 14 15 16 again
  what: The node is not the group's coordinator, or is still loading the group.
  do: The client finds the coordinator automatically. If the error persists, run `nebula topic describe __consumer_offsets`.
NEB-1405 InvalidGroup kafka 24 69
  what: The group id is empty or invalid, or the group does not exist.
  do: Check the group id. `nebula group list` lists the existing groups.
NEB-1406 GroupNotEmpty kafka 68 86
  what: The group has active members, so it cannot be deleted and its offsets cannot be reset.
  do: Stop its consumers first. `nebula group describe GROUP` lists them.
NEB-1407 InconsistentGroup kafka 23 112
  what: The members of the group have no assignment strategy in common, or are not all consumers.
  do: Configure at least one common assignment strategy on all members (assignors=…).
NEB-1408 FencedMember kafka 82 again
  what: This member was fenced by another member with the same static member name (`instance` in Python, group.instance.id in Kafka's clients).
  do: Give each process a unique name.
NEB-1409 GroupFull kafka 81
  what: The group has reached its maximum number of members.
  do: Stop some of its consumers. Members beyond the number of partitions are idle anyway.
NEB-1410 InvalidSessionTimeout kafka 26
  what: The session timeout is outside the range that the broker allows (in Nebula, 6 s to 30 min).
  do: Choose a session_timeout within that range.
NEB-1411 OffsetMetadataTooLarge kafka 12 28
  what: The metadata committed with an offset is longer than the broker allows.
  do: Commit shorter metadata.
NEB-1412 OffsetsUnstable kafka 88 again
  what: An open transaction has pending offset commits for the group, so its committed offsets are not stable yet.
  do: No action is needed. The client retries until the transaction ends.
NEB-1413 InstanceInUse kafka 111
  what: Another active member of the group has this static member name (`instance` in Python, group.instance.id in Kafka's clients).
  do: Stop that member, or give this process a unique name.
NEB-1420 ResendRefused
  what: Dead letters cannot be sent back to only the group that has failed with them.
  do: They stay dead letters. Add --to with a topic that only this group reads, or --all-groups to send them to every group of their topic. In Python, pass `to` or `all_groups=True`.
NEB-2107 NotLeader kafka 5 6 74 75 78 13 9 again
  what: The node is not the partition's leader, or the partition currently has no leader.
  do: The client finds the new leader automatically. If the error persists, run `nebula explain TOPIC-PARTITION`.
NEB-2108 Overloaded
  what: The leader cannot accept the records now. Too many are waiting to be committed, the request has too many to validate at once, or their schema is being looked up.
  do: Retry. If it persists, reduce the produce rate, or find out why the followers lag: check `nebula raft`, their disks and the network.
NEB-2109 ChangeRefused
  what: The partition's replicas cannot be changed now: another change is in progress, or the leader is not ready.
  do: Retry later. Membership changes are applied one at a time.
NEB-2110 TooManyWaits
  what: The request was rejected because too many DeleteRecords requests are waiting for the partition's followers.
  do: Wait for the earlier requests to complete. If they do not, check for nodes that are down with `nebula members`.
NEB-2111 ReplicasUnreachable
  what: Fewer replicas are reachable and have disk space than the topic's min.insync.replicas requires. The records were not stored.
  do: Start the nodes that are down (see `nebula members`), or enlarge the full disks. A lower min.insync.replicas also helps, but leaves records with fewer copies.
NEB-2112 ReplicasLost
  what: A quorum stored the record, but fewer replicas than min.insync.replicas requires, because other replicas went down.
  do: An idempotent producer retries and gets the same offset, so no action is needed. Other producers may store the record twice.
NEB-2113 PublishOverdue
  what: A node of release 0.6.0 or earlier was too busy to accept this batch before the request timed out. The batch was not stored.
  do: The producer retries. If the error persists, the load exceeds the capacity of the node; `nebula doctor` names the bottleneck.
NEB-2201 PeerGone
  what: Another node did not respond to a request. It is not connected, the connection closed, or the request timed out.
  do: The node retries automatically. If the error persists, check that the other node is running with `nebula members`.
NEB-2202 NoTrust
  what: Two nodes could not authenticate each other as members of one cluster. They exchanged no data.
  do: Give both nodes the same --secret-file, and check the names in --peers and both clocks. A node without a secret cannot join.
NEB-2301 ControllerUnavailable kafka 41 again
  what: The cluster currently has no controller, or the controller is unreachable.
  do: Retry. If the error persists, too many nodes are down for a quorum; check them with `nebula members`.
NEB-2302 PublishFailed
  what: No leader acknowledged the record in time. It may or may not have been stored.
  do: Check the nodes with `nebula members`. Before you publish the record again, check whether it is in the topic.
NEB-2401 BadRequest
  what: A request to the console API names a resource that does not exist, or has an invalid parameter.
  do: Correct the request as the message says. The page "Console API" in the manual lists the paths and their parameters.
NEB-2402 ConsoleBusy again
  what: This node has reached its limit of concurrent console streams or searches.
  do: Close other console tabs, or use another node's console. Each console shows the whole cluster.
NEB-2403 NotHere again
  what: A node was asked to search a partition that it has no readable replica of.
  do: Retry the search shortly: the partition may be moving or under repair. If the error persists, run `nebula doctor`.
NEB-2404 CredentialsRequired
  what: The console requires authentication, and the request had no credentials or invalid credentials.
  do: Sign in with the name and password of a cluster user. `nebula user` adds users and sets passwords.
NEB-2405 ForeignRequest
  what: A request that changes the cluster lacks the headers that protect the console API against cross-site request forgery.
  do: Send the headers content-type: application/json and x-nebula-console: 1. The page "Console API" in the manual has an example.
NEB-2406 PreviewOutdated
  what: A console action was not executed, because the state has changed since its preview.
  do: Preview it again, and confirm the new plan.
NEB-2501 RegistryRefusal
  what: The schema registry rejected a request, or a schema cannot be parsed.
  do: Read the reason in the message. `nebula schema check` explains why a schema is incompatible with its subject.
NEB-2502 UndecodableValue
  what: A key or value refers to a schema that is not in the registry, or does not match its schema.
  do: Check that its producer uses this cluster's registry. `nebula schema list` lists the registered schemas.
NEB-2503 RecordRequestRefused
  what: A request to produce or consume records over HTTP was rejected.
  do: Read the reason in the message. /openapi.json on the same port describes the valid requests.
NEB-3001 NameNotResolved again
  what: The host name could not be resolved.
  do: Check the spelling, and that `getent hosts NAME` resolves it on this machine. In a container, use a name from its network.
NEB-3002 ConnectionRefused again
  what: Nothing is listening on that host and port.
  do: Check that the node is running and that the port is correct. Clients use P+2000 (7001 for a node started with --port 5001).
NEB-3003 ConnectTimeout again
  what: The connection attempt timed out.
  do: Check the address and any firewall in between. Most firewalls drop packets silently.
NEB-3004 Unreachable again
  what: The network has no route to that host.
  do: Check the address and this machine's routes.
NEB-3005 ConnectionLost again
  what: The node closed the connection before it responded.
  do: The client tries another node. If every node closes the connection, read their logs.
NEB-3006 TLSExpected
  what: The port requires TLS, but this client connected in plaintext.
  do: Pass an ssl_context to the client (ssl.create_default_context(cafile=…)). For the CLI, run `nebula login` or set NEBULA_CA.
NEB-3007 PlainTextExpected
  what: This client connected with TLS, but the port is a plaintext listener.
  do: Omit ssl_context (for the CLI, unset NEBULA_CA), or use the port of the TLS listener.
NEB-3008 CertificateRefused
  what: The broker's certificate is not trusted, has expired, or was issued for another host name.
  do: Add the CA certificate to the ssl_context (cafile=…; for the CLI, NEBULA_CA=FILE), and connect to a name in the certificate.
NEB-3009 HTTPPort
  what: The port serves HTTP, not the Kafka protocol.
  do: Use the client port, P+2000 (7001 for a node started with --port 5001). HTTP is on P+3000.
NEB-3010 NotKafka again
  what: The service on that port does not speak the Kafka protocol, or has closed a new connection at once.
  do: Use the client port, P+2000. Port P is for gossip, and P+1000 is for Raft between nodes.
NEB-3011 NoNodeAvailable again
  what: None of the bootstrap addresses is reachable.
  do: Check that at least one node is running and that its address is correct.
NEB-3012 TimedOut kafka 7 again
  what: The request timed out.
  do: Retry, or allow more time (timeout=…). If the error persists, run `nebula doctor`.
NEB-3013 ClientClosed
  what: The client was closed, or is closing.
  do: Create a new client. A closed client cannot be reopened.
NEB-3014 CancelledByCaller
  what: The caller cancelled the operation.
  do: No action is needed. A request that was already sent may still take effect.
NEB-3016 NodeSilent again
  what: A node accepts connections but does not respond. It is frozen or overloaded, or its machine is down.
  do: Check its process and its log, and restart it if it stays unresponsive. Give the client the other nodes' addresses too.
NEB-3017 MadeBeforeFork
  what: The operation was started before the process forked, and belongs to the parent process.
  do: Start it again in the child process: call `consume` there, or publish the record there if the parent does not.
NEB-3101 UnsupportedByBroker kafka 35 76
  what: The broker does not support this API, or supports no version of it that this client uses.
  do: Kafka's brokers lack Nebula's own features. Otherwise upgrade the brokers; a Nebula cluster then needs `nebula upgrade`.
NEB-3102 InvalidRequest kafka 42 21 114 115 44 57 64 91 92 93 95 102 105 121 124 128 130
  what: The broker rejected the request as invalid.
  do: Correct the cause that the message names, and try again. If it names nothing that you can change, report it.
NEB-3103 NotAuthorised kafka 29 30 31 53 65
  what: The user is not authorized to perform this operation on the topic, group or cluster.
  do: Authenticate as another user, or ask an administrator, who can see which ACL applies with `nebula acl check USER OPERATION KIND NAME`. If that one denies the operation, it must be removed: adding another does not help.
NEB-3104 AuthenticationFailed kafka 33 58
  what: The broker rejected the credentials.
  do: Check the user name and the password, or the token, and the SASL mechanism.
NEB-3105 ServerError kafka -1
  what: The broker failed with an unexpected error.
  do: Read the node's log at the time of the error.
NEB-3106 UnknownKafkaError
  what: The broker returned a Kafka error code that this client does not know.
  do: Look up the code in Kafka's protocol guide.
NEB-3107 PolicyViolation kafka 61
  what: A policy or quota of the cluster forbids the request.
  do: Reduce the request, or ask an administrator to change the policy or quota.
NEB-3108 AuthenticationRequired
  what: The broker requires authentication, and this client did not authenticate.
  do: Give the client a user and password. For the CLI, set NEBULA_USER and NEBULA_PASSWORD_FILE, or run `nebula login`.
NEB-3109 AuthenticationDisabled kafka 34
  what: This client tried to authenticate, but authentication is disabled on this port.
  do: Omit the user and password (for the CLI, unset NEBULA_USER), or use a port that has authentication enabled.
NEB-3110 TokenRefused kafka 62 63 66 67
  what: The delegation token does not exist or has expired, or this user is not allowed to renew or expire it.
  do: Ask the token's owner to renew it, or create a new token.
NEB-3111 InvalidArgument
  what: An argument has an invalid type or value.
  do: Correct the argument that the message names.
NEB-3112 TooManyChanges kafka 89 again
  what: Topics and partitions are being created or deleted faster than this user's quota allows.
  do: The client retries. If the error persists, make the changes more slowly, or raise the controller_mutation_rate quota.
NEB-3113 NotYet kafka 51 70 71 72 106 122 123 133 again
  what: The broker cannot handle the request yet: an earlier request is still in progress, or the client's session has expired.
  do: The client retries automatically. If the error persists, read the node's log.
NEB-3114 AuthorizationDisabled kafka 54
  what: Authorization is disabled, so ACLs have no effect.
  do: Enable authentication with --auth on. See the page "Authorization (ACLs)" in the manual.
NEB-3201 RecordTooLarge kafka 10 18
  what: A record or its batch is larger than the topic's max.message.bytes.
  do: Publish smaller records or batches, enable compression, or raise the topic's max.message.bytes.
NEB-3202 DeliveryTimeout again
  what: The record could not be delivered in time, and was not stored.
  do: Check the nodes with `nebula members`, then publish the record again. To allow more time, raise timeout or delivery_timeout.
NEB-3203 DeliveryUnknown
  what: The record was sent, but no definite response arrived in time. It may or may not have been stored.
  do: Check whether the record is in the topic before you publish it again. To allow more time, raise timeout or delivery_timeout.
NEB-3204 BufferFull again
  what: The send buffer is full: the unsent records exceed buffer_bytes.
  do: Wait for buffer space with `client.room()`, reduce the publish rate, or raise buffer_bytes.
NEB-3205 NotEnoughReplicas kafka 19 20 again
  what: The record was not acknowledged: too few replicas are in sync, or the topic is a mirror or is being restored.
  do: Read the reason in the message. If nodes are down (see `nebula members`), start them.
NEB-3206 InvalidRecord
  what: A record's key, value, header, timestamp or partition has an unsupported type, or does not match its schema.
  do: Correct the part of the record that the message names. If it is right and its schema is outdated, register a new version.
NEB-3207 TransactionAborted again
  what: The transaction was aborted, so read_committed consumers receive none of its records.
  do: Retry the whole transaction. A consumer that was passed to `transaction` rewinds automatically and reads the same records again.
NEB-3208 TransactionUnknown
  what: No definite response to the commit arrived in time. The transaction may or may not have been committed.
  do: Check whether its records are readable before you retry. A consumer that was passed to `transaction` resumes at the right offset.
NEB-3209 TransactionMisuse
  what: A transactional client was used to publish outside a transaction, or to run two transactions at once.
  do: Publish inside `with client.transaction():`. For non-transactional records, create another client without transactional_id.
NEB-3210 Conflict
  what: Nothing was stored, because the key has had a record since `if_version`, or the leader can no longer tell.
  do: Read the key's current value and version, decide again, and publish with the new version.
NEB-3301 OffsetOutOfRange kafka 1
  what: The offset is before the partition's log start offset or after its end. The message gives the valid range.
  do: Retention may have deleted the records, or the topic was recreated. Seek to an offset in the range; "latest" skips unread records.
NEB-3302 NotAssigned
  what: The partition is not assigned to this consumer.
  do: Assign the partition, or use only the partitions that `assignment()` returns. In a group, rebalances change the assignment.
NEB-3303 CommitFailed
  what: The offsets were not committed: the partitions now belong to another member of the group, or the consumer has no group.
  do: Expect the new owner to reread the records after the last committed offset. To commit offsets, create the consumer with group=….
NEB-3304 MaxPollIntervalExceeded
  what: The application did not poll within max_poll_interval, so its consumer left the group.
  do: Poll more often, process fewer records per poll, or raise max_poll_interval.
NEB-3305 BlockedByTransaction again
  what: A range cannot be read completely, because an open transaction hides committed records that follow it.
  do: Retry when the transaction has ended; `nebula txn list` shows it. Or end the range at its offset.
NEB-3401 BackupFailed
  what: A backup could not be created, read or restored.
  do: Read the reason in the message. To resume an interrupted backup, rerun the command. To verify one, run `nebula backup check`.
NEB-3501 TablesMissing
  what: Tables require optional packages that are not installed.
  do: Install the `tables` extra. The error message has the command for this environment.
NEB-3502 RecordSchemaMismatch
  what: A record does not match the columns of its table.
  do: Specify the field's type (types=, --type), or keep such records (on_invalid="keep", --on-invalid keep). "skip" leaves them out.
NEB-3601 SchemaRefused
  what: The schema registry rejected a request from the client, or the client cannot use the schema.
  do: Correct what the message names. `nebula schema check` explains why a schema is incompatible with its subject.
NEB-3602 RegistryUnavailable again
  what: The schema registry did not respond in time.
  do: Check `registry_url`. A Nebula node serves the registry on its HTTP port, P+3000, and only locally unless `listen_http` is set.
NEB-3603 UndecodableRecord
  what: A key or value refers to an unknown schema, does not match its schema, or cannot be converted to the requested class.
  do: Correct the class or the record that the message names. If its schema is unknown, check that the producer uses the same registry. `dead_letters` sets such records aside.
NEB-9001 ClusterFailed
  what: A cluster started by a test or the demo did not become ready or respond in time.
  do: Read the node's log, which the message quotes.
"""  # noqa: E501
