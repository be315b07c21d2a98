"""The meaning of every error code, as text: the one place where causes and remedies are written.

``NEB-CODE Name [kafka N …] [again]`` opens an entry. Its ``what:`` line says what happened, its ``do:`` line what a person can
do about it. `kafka` lists the error codes of Kafka's protocol that a client turns into this one. `again` means that trying
again can help.

0xxx Nebula itself · 10xx records and producers · 11xx topics · 12xx start of a node · 13xx disks · 14xx groups · 2xxx between
nodes, 24xx the console · 30xx reaching a node · 31xx what a node answers · 32xx publishing · 33xx consuming · 34xx backups · 9xxx testing.
"""

TEXT = """
NEB-0000 NebulaError
  what: Any error that Nebula raises on purpose.
  do: Read the message. If it has no other code, report it together with the traceback.
NEB-0001 InvariantBroken
  what: A check inside Nebula failed. It stopped the partition concerned; the others go on.
  do: Keep a copy of the node's directory and of its log, restart the node, and report it: this is a bug, or a broken disk or memory.
NEB-1001 InvalidBatch kafka 2 again
  what: A record batch is not valid: its length, magic byte, checksum or compression is wrong.
  do: If it repeats for one offset, run `nebula log verify` on the leader's directory. If a producer sent it, check its client library.
NEB-1002 DecodeError
  what: Bytes from the network could not be decoded.
  do: Check that host and port are those of a Kafka or Nebula client listener, and that no proxy changes the bytes.
NEB-1003 RefusedBatch kafka 87 43
  what: The broker refused a producer's batch: it is two batches in one, or a control batch, or a compacted topic's record has no key.
  do: Read the reason in the message. Records of a compacted topic need keys.
NEB-1007 InvalidTimestamp kafka 32
  what: A record's timestamp lies further from the broker's clock than the topic allows.
  do: Set the clock that is wrong, the producer's or the node's. Or raise the topic's message.timestamp.before.max.ms or .after.max.ms.
NEB-1010 ProducerError
  what: A batch's producer id, epoch or sequence number does not fit what the log has seen from that producer; nothing was stored.
  do: Nothing, if the client is Nebula's: it takes a new producer id by itself. Otherwise restart the producer.
NEB-1011 OutOfOrderSequence kafka 45 59
  what: An earlier batch of this producer is missing in the log, so this one was refused; it was not stored.
  do: Publish the failed records again if their order allows it. If it repeats, check whether the topic was deleted and created again.
NEB-1012 InvalidProducerEpoch kafka 47 90
  what: A newer producer with the same id has taken over; this one may not publish any more.
  do: Make sure that no second producer runs with the same transactional id, then restart this one.
NEB-1013 TransactionMismatch kafka 48
  what: A batch does not fit its producer's transaction: none is open in this partition, or one is, and the batch does not belong to it.
  do: Abort the transaction, and publish its records again in a new one.
NEB-1014 CoordinatorFenced kafka 52
  what: A transaction was to be ended by a coordinator that another one has replaced.
  do: Nothing. The new coordinator ends the transaction.
NEB-1015 TransactionRefused kafka 49 50 55 120
  what: The coordinator of a transactional id refused a request: the producer does not have the id, or the transaction is not open.
  do: Read the reason in the message. Abort the transaction, or restart the producer; its timeout may be too long for the cluster.
NEB-1101 TopicRefused
  what: The controller refuses to create, change or delete a topic as asked.
  do: Read the reason in the message; `nebula topic describe TOPIC` shows what exists.
NEB-1102 InvalidConfig kafka 40
  what: A config does not exist, or cannot have this value.
  do: Read the message: it names the config and what it accepts. `nebula config topic` lists the configs of topics.
NEB-1103 InvalidTopic kafka 17
  what: The topic's name is not valid.
  do: Choose a name of 1 to 249 letters, digits, '.', '_' or '-', other than '.' and '..'.
NEB-1104 TopicExists kafka 36
  what: A topic of this name exists already.
  do: Use it, or delete it first: `nebula topic delete TOPIC --yes`.
NEB-1105 InvalidPartitions kafka 37
  what: The number of partitions is below 1, too high for the topic or the cluster, or not more than the topic has.
  do: Ask for a number that the message allows. A topic that exists can get more partitions, never fewer.
NEB-1106 InvalidReplication kafka 38 39
  what: The topic would need more replicas than there are nodes, or replicas on nodes that do not exist.
  do: Ask for no more replicas than there are nodes, or for no number, or start more nodes: `nebula members`.
NEB-1107 NoSuchTopic kafka 3 100 103 again
  what: The topic or partition does not exist, or this broker has not heard of it yet.
  do: Check the spelling with `nebula topic list`, which counts partitions too. `nebula topic create` makes a topic; publishing may do so.
NEB-1108 ConfigRefused
  what: Configs cannot be changed as asked: the topic or broker does not exist, a config is named twice, or it cannot be set for one broker.
  do: Read the reason in the message. Defaults of all topics are set for the whole cluster (`--entity-default`), not for one broker.
NEB-1109 NoReassignment kafka 85
  what: There is no reassignment of this partition to cancel.
  do: Nothing. `kafka-reassign-partitions --list` shows the reassignments under way.
NEB-1110 LeaderNotMoved kafka 80 83 84 again
  what: Leadership was not moved: the preferred replica leads already, is down, or has not caught up.
  do: See which nodes are up with `nebula members`. Leadership returns to the preferred replica by itself once that has caught up.
NEB-1111 OlderNodes
  what: The change needs a newer release of Nebula on all nodes, and the cluster's upgrade is not finished.
  do: Run the new release on all nodes, then `nebula upgrade`. `nebula doctor` says which nodes are behind.
NEB-1200 StartRefused
  what: The node cannot start with these settings; nothing was changed.
  do: Read the message: it names the cause and the way out.
NEB-1201 DirectoryUnusable
  what: The data directory cannot be created or written.
  do: Give the user who runs the node permission to write there, or name another directory with --data-dir.
NEB-1202 PortInUse
  what: A port that the node needs (P, P+1000, P+2000, P+3000, or that of a --listen flag) is taken.
  do: Stop the other process (`ss -ltnp` shows it) or choose another --port.
NEB-1203 WrongDirectory
  what: The data directory belongs to another node or cluster.
  do: Start the node under the name in the message, or name another --data-dir.
NEB-1204 IdentityLost
  what: The directory holds partitions, but identity.json, which says which node they belong to, is missing.
  do: Restore identity.json from a backup, or start with an empty directory: the node then copies everything from the others.
NEB-1205 ForeignCluster
  what: A peer belongs to another cluster than this node, so it was refused. If all peers do, the node does not start.
  do: Correct --peers. To move a node to another cluster, start it with an empty data directory.
NEB-1206 BadSetting
  what: A flag, an environment variable or a key of the configuration file is unknown, or its value is not valid.
  do: Correct the setting that the message names. `nebula config node` lists them all.
NEB-1207 DirectoryInUse
  what: Another process uses this data directory.
  do: Stop that process first, or give this node a directory of its own with --data-dir.
NEB-1208 NoRoomToStart
  what: The disk of the data directory is so full that the node cannot even save its votes.
  do: Free some MiB on that disk, then start the node again.
NEB-1209 NotSecured
  what: The cluster's secret is missing, can be read by others, or is too weak.
  do: Make one with `openssl rand -hex 32`, keep it in a file that only the node can read, and name that with --secret-file on all nodes.
NEB-1210 DuplicateNodeId
  what: Another process runs under this node's name, and the other nodes listen to that one.
  do: Give each node an --id of its own. If the data directory is a copy of the other process's, delete the copy.
NEB-1211 NewerData
  what: The data directory was used by a newer release of Nebula, and its cluster uses what this release does not know.
  do: Start the node with that release. After `nebula upgrade` there is no way back.
NEB-1290 UnsupportedPlatform
  what: The feature is not available on this operating system. The broker needs Linux or macOS; workers and `nebula storm` need Linux.
  do: Run it in WSL 2 or in a Linux container. The client and the other commands work on Linux, macOS and Windows.
NEB-1301 StorageFailed kafka 56 again
  what: A write or fsync of the log failed. The node acknowledges nothing more from this directory until it is restarted.
  do: Look at the disk (full? failing? `dmesg`), then restart the node. The other replicas go on meanwhile.
NEB-1302 UnsafePath
  what: A name would lead to a path outside the data directory.
  do: Choose a plain name. If a file on disk has this name, Nebula did not write it.
NEB-1303 CorruptLog
  what: The log on disk is damaged: bytes that were synced have changed or are gone.
  do: Check the disk. The node keeps what is intact and fetches the rest from the other replicas by itself, while it runs.
NEB-1304 ReplicaBroken
  what: One replica has stopped because of an error; the other replicas of the partition go on.
  do: Read the error in the node's log. The node repairs damaged files from the other replicas by itself; after any other error restart it.
NEB-1305 NotALog
  what: The directory holds no partition that can be read.
  do: Name a node's --data-dir, or one of the directories below its `partitions`.
NEB-1306 DiskFull again
  what: The disk of the partition's leader is full. Publishes are refused; reads and elections go on.
  do: Free space on that node, or let retention delete more. Publishing goes on by itself as soon as there is room.
NEB-1307 CachedRecordsLost
  what: A power cut destroyed records of a topic with write.caching=true: the majority had them only in memory.
  do: Publish them again if you can; nothing else brings them back. Set write.caching=false on topics where this must not happen.
NEB-1308 NoMoreFiles again
  what: The node can open no more files, so it refuses publishes for the moment. Nothing is damaged, and reads and elections go on.
  do: Raise the limit of open files (ulimit -n, LimitNOFILE), or find out who opens so many connections.
NEB-1401 GroupError
  what: The consumer group refused the request.
  do: Read the reason in the message; `nebula group describe GROUP` shows members and state.
NEB-1402 UnknownMember kafka 25 110 again
  what: The group does not know this member any more: it was silent for longer than its session timeout, or it left.
  do: Nothing, if the client is Nebula's: it joins again. If it repeats, raise session_timeout, or find out what blocks the consumer.
NEB-1403 RebalanceInProgress kafka 22 27 113 again
  what: The group is rebalancing: its partitions are being assigned again, and the request belongs to the old assignment.
  do: Try again after the rebalance. Records since the last commit may be delivered once more, to another member.
NEB-1404 NotCoordinator kafka 14 15 16 again
  what: The node is not the group's coordinator, or is still loading the group.
  do: The client finds the coordinator by itself. If it lasts, see `nebula topic describe __consumer_offsets`: is a leader missing?
NEB-1405 InvalidGroup kafka 24 69
  what: The group's name is empty or not valid, or there is no such group.
  do: `nebula group list` shows the groups that exist.
NEB-1406 GroupNotEmpty kafka 68 86
  what: The group has members, so it cannot be deleted and its offsets cannot be set from outside.
  do: Stop its consumers first; `nebula group describe GROUP` names them.
NEB-1407 InconsistentGroup kafka 23 112
  what: The members of the group have no assignment strategy in common, or are not all consumers.
  do: Give all members at least one strategy in common (assignors=…).
NEB-1408 FencedMember kafka 82 again
  what: Another member took over this one's static group_instance_id.
  do: Give every process a group_instance_id of its own.
NEB-1409 GroupFull kafka 81
  what: The group has as many members as it may have.
  do: Stop some of its consumers. Members beyond the number of partitions have nothing to read anyway.
NEB-1410 InvalidSessionTimeout kafka 26
  what: The session timeout lies outside what the broker allows (Nebula: 6 s to 30 min).
  do: Choose another session_timeout.
NEB-1411 OffsetMetadataTooLarge kafka 12 28
  what: The text committed with an offset is longer than the broker accepts.
  do: Commit a shorter text.
NEB-1412 OffsetsUnstable kafka 88 again
  what: A transaction is about to commit offsets of the group, so these are not known yet.
  do: Nothing, the client asks again until the transaction is over.
NEB-1413 InstanceInUse kafka 111
  what: Another member of the group has this group_instance_id, and lives.
  do: Stop that member, or give this process a group_instance_id of its own.
NEB-2107 NotLeader kafka 5 6 74 75 78 13 9 again
  what: The node that was asked does not lead the partition (any more), or no node does right now.
  do: The client finds the new leader by itself. If it lasts: `nebula explain TOPIC-PARTITION`.
NEB-2108 Overloaded
  what: Too many records wait to be committed; the leader accepts no more until some of them are.
  do: Publish slower, or find out why followers lag: `nebula raft`, their disks, the network.
NEB-2109 ChangeRefused
  what: The partition's replicas cannot be changed now: another change is under way, or the leader is not ready for one.
  do: Try again later. Changes are made one at a time.
NEB-2110 TooManyWaits
  what: Too many DeleteRecords requests wait for the followers of one partition, so this one was refused.
  do: Wait for the answers to the earlier ones. If none come, see which nodes are down: `nebula members`.
NEB-2111 ReplicasUnreachable
  what: Fewer replicas can be reached than the topic's min.insync.replicas asks for; nothing was stored.
  do: Bring the nodes back (`nebula members`), or lower the topic's min.insync.replicas.
NEB-2112 ReplicasLost
  what: A majority stored the record, but fewer replicas than min.insync.replicas asks for: the others went down meanwhile.
  do: Nothing, if the producer is idempotent: it sends the record again and gets the same offset. Other producers may store it twice.
NEB-2113 PublishOverdue
  what: The partition was too busy to accept this batch before the producer's timeout; nothing was stored.
  do: Nothing, the producer tries again. If it lasts, producers send more than disks or network can take (`nebula_publishes_waiting`).
NEB-2201 PeerGone
  what: The connection to another node closed before it answered.
  do: Nothing, the node tries again. If it lasts, see whether the other node runs: `nebula members`.
NEB-2202 NoTrust
  what: Two nodes could not prove to each other that they belong together. Neither said anything to the other.
  do: Give both nodes the same --secret-file, and check the names in --peers and both clocks. A node without a secret cannot join.
NEB-2301 ControllerUnavailable kafka 41 again
  what: No node leads the cluster right now (it has no controller), or the one that does cannot be reached.
  do: Try again. If it lasts, too many nodes are down: `nebula members`.
NEB-2302 PublishFailed
  what: No leader acknowledged the record in time. It may or may not have been stored.
  do: See which nodes run (`nebula members`), then publish again.
NEB-2401 BadRequest
  what: The console's API was asked for what there is not, or with a parameter that is not valid.
  do: Read the message: it names what is wrong. The manual's page "The console's API" lists the paths and their parameters.
NEB-2402 ConsoleBusy again
  what: Too many streams or searches of the console go on at this node already.
  do: Close other pages of the console, or use another node's: each tells of the whole cluster.
NEB-2403 NotHere again
  what: A node was asked to search a partition that it does not hold, or cannot read.
  do: Search again in a moment: the partition may be moving or under repair. `nebula doctor` tells whether something is wrong.
NEB-2404 CredentialsRequired
  what: The console was opened without a login, or with a wrong password. In this cluster clients log in, and so do people here.
  do: Log in with a user and password of the cluster. `nebula user` makes users and sets passwords.
NEB-2405 ForeignRequest
  what: A change was sent to the console's API without the headers that tell it from the request of a foreign web page.
  do: Send content-type: application/json and x-nebula-console: 1. The manual's page "The console's API" has an example.
NEB-2501 RegistryRefusal
  what: The schema registry refuses a request, or a schema cannot be parsed.
  do: Read the reason in the message. `nebula schema check` says why a schema does not fit its subject.
NEB-2502 UndecodableValue
  what: A key or value names no schema that the registry knows, or its bytes do not fit that schema.
  do: Check that its producer uses this cluster's registry. `nebula schema list` shows what is registered.
NEB-2503 RecordRequestRefused
  what: Records cannot be published or read by HTTP as asked.
  do: Read the reason in the message. /openapi.json at the same port describes the requests.
NEB-3001 NameNotResolved again
  what: The host name has no address.
  do: Check the spelling; `getent hosts NAME` must answer on this machine. In a container, use the name its network knows.
NEB-3002 ConnectionRefused again
  what: Nothing listens on that host and port.
  do: Check that the node runs and that the port is right: clients use P+2000 (7001 for a node started with --port 5001).
NEB-3003 ConnectTimeout again
  what: The host did not answer in time.
  do: Check the address, and any firewall on the way: most drop packets without an answer.
NEB-3004 Unreachable again
  what: The network has no route to that host.
  do: Check the address and this machine's routes.
NEB-3005 ConnectionLost again
  what: The node closed the connection before it answered.
  do: The client goes to another node. If every node does so, read their logs.
NEB-3006 TLSExpected
  what: The port expects TLS, and this client spoke plain text.
  do: Pass an ssl_context to the client (ssl.create_default_context(cafile=…)). For the nebula command, `nebula login`, or set NEBULA_CA.
NEB-3007 PlainTextExpected
  what: This client spoke TLS, and the port expects plain text.
  do: Leave out ssl_context (for the nebula command, unset NEBULA_CA), or use the port of the TLS listener.
NEB-3008 CertificateRefused
  what: The broker's certificate is not trusted, has ended, or was issued for another host name.
  do: Give the CA's certificate to the ssl_context (cafile=…; for the nebula command NEBULA_CA=FILE), and connect to the name in it.
NEB-3009 HTTPPort
  what: The port speaks HTTP, not Kafka's protocol.
  do: Use the port for clients: P+2000 (7001 for a node started with --port 5001); HTTP is on P+3000.
NEB-3010 NotKafka again
  what: Something listens there, but it does not answer as a Kafka or Nebula broker does.
  do: Use the port for clients: P+2000. P is for gossip, P+1000 for Raft between nodes.
NEB-3011 NoNodeAvailable again
  what: None of the given addresses could be reached.
  do: Check that at least one of the nodes runs and that its address is right.
NEB-3012 TimedOut kafka 7 again
  what: The answer did not come in time.
  do: Try again, or allow more time (timeout=…). If it lasts: `nebula doctor`.
NEB-3013 ClientClosed
  what: The client was closed, or is closing.
  do: Create a new client; a closed one cannot be opened again.
NEB-3014 CancelledByCaller
  what: The caller gave up waiting.
  do: Nothing. A request that was already sent may still be carried out.
NEB-3016 NodeSilent again
  what: A node accepts connections but does not answer: it is frozen or overloaded, or its machine is gone.
  do: Look at its process and its log; restart it if it stays silent. Give the client other nodes' addresses too: they go on without it.
NEB-3017 MadeBeforeFork
  what: The process has forked since this was begun, and it belongs to the parent process.
  do: Begin it again in the child process: call `consume` there, or publish the record there if the parent does not.
NEB-3101 UnsupportedByBroker kafka 35 76
  what: The broker does not support this request, or no version of it that this client speaks.
  do: Upgrade the brokers. Nebula has what is new once all nodes run the new release, and `nebula upgrade` was typed.
NEB-3102 InvalidRequest kafka 42 21 114 115 44 57 64 91 92 93 95 102 105 121 124 128 130
  what: The broker refused the request as not valid.
  do: Read the reason in the message. If it is not about something that you passed to the client, report it.
NEB-3103 NotAuthorised kafka 29 30 31 53 65
  what: This user may not do that to this topic, group or cluster.
  do: Have an administrator allow it, or log in as another user. `nebula acl check` says which rule decides.
NEB-3104 AuthenticationFailed kafka 33 58
  what: The broker did not accept the credentials.
  do: Check user, password and mechanism.
NEB-3105 ServerError kafka -1
  what: The broker failed and gave no closer reason.
  do: Look into the node's log at the time of the error.
NEB-3106 UnknownKafkaError
  what: The broker answered with an error code of Kafka's protocol that this client does not know.
  do: Look the number up in Kafka's protocol guide.
NEB-3107 PolicyViolation kafka 61
  what: A policy or quota of the cluster forbids the request.
  do: Ask for less, or have the rule changed.
NEB-3108 AuthenticationRequired
  what: The broker wants to know who asks, and this client did not log in.
  do: Give the client user and password. For the nebula command, set NEBULA_USER and NEBULA_PASSWORD_FILE, or type `nebula login`.
NEB-3109 AuthenticationDisabled kafka 34
  what: This client wants to log in, and nobody does on this port.
  do: Leave out user and password (for the nebula command, NEBULA_USER), or use the port where clients log in.
NEB-3110 TokenRefused kafka 62 63 66 67
  what: There is no such delegation token, it is over, or this user may not renew or end it.
  do: Ask its owner to renew it, or create a new one.
NEB-3111 InvalidArgument
  what: An argument of a call has a type or a value that the call cannot take.
  do: Correct the argument that the message names.
NEB-3112 TooManyChanges kafka 89 again
  what: Topics and partitions are created or deleted faster than this user's quota allows.
  do: Nothing, the client tries again. If it lasts, spread the changes, or have the quota raised (controller_mutation_rate).
NEB-3113 NotYet kafka 51 70 71 72 106 122 123 133 again
  what: The broker cannot do this right now: it is still busy with an earlier request, or has forgotten what the two had agreed on.
  do: Nothing, the client tries again. If it lasts, look into the node's log.
NEB-3114 AuthorizationDisabled kafka 54
  what: The cluster checks no rights: every client may do everything.
  do: Have clients log in first; the manual's page about security says how.
NEB-3201 RecordTooLarge kafka 10 18
  what: A record, or the batch that carries it, is larger than the topic accepts (max.message.bytes).
  do: Publish smaller records or fewer at once, compress them, or raise the topic's max.message.bytes.
NEB-3202 DeliveryTimeout again
  what: The record could not be delivered in time: it is not stored.
  do: See which nodes run (`nebula members`), then publish it again. Allow more time: the call's timeout=…, or delivery_timeout=….
NEB-3203 DeliveryUnknown
  what: The record was sent, but no clear answer came in time: it may or may not be stored.
  do: Check whether it is in the topic before you publish it again. Allow more time: the call's timeout=…, or delivery_timeout=….
NEB-3204 BufferFull again
  what: More bytes wait to be sent than buffer_bytes allows.
  do: Wait for room (`client.room()`), publish slower, or raise buffer_bytes.
NEB-3205 NotEnoughReplicas kafka 19 20 again
  what: Fewer replicas are in step than min.insync.replicas asks for; the record was not acknowledged.
  do: Bring the missing nodes back (`nebula members`), or lower min.insync.replicas.
NEB-3206 InvalidRecord
  what: A key, value, header, time or partition has a type that a record cannot have, or does not fit its schema.
  do: Use str, bytes or None for keys and values, a dict or list for JSON, str for the names of headers, and a datetime for the time.
NEB-3207 TransactionAborted again
  what: The transaction was aborted: no reader of committed records gets anything of it.
  do: Repeat it as a whole. A consumer that was given to `transaction` reads the same records again by itself.
NEB-3208 TransactionUnknown
  what: The end of a transaction had no clear answer in time: it may or may not be committed.
  do: Check whether its records can be read before you repeat it. A consumer that was given to `transaction` goes on at the right place.
NEB-3209 TransactionMisuse
  what: A client publishes in transactions only, one at a time, and was used otherwise.
  do: Publish within `with client.transaction():`. For records that belong to no transaction make another client, without transactional_id.
NEB-3301 OffsetOutOfRange kafka 1
  what: The offset lies before the first record that the partition still holds, or after the last. The message names both ends.
  do: Seek to an offset between them, or to "earliest" or "latest". Retention deleted older ones, or the topic was deleted and made again.
NEB-3302 NotAssigned
  what: The partition is not assigned to this consumer.
  do: Assign it, or use only what `assignment()` lists. In a group, partitions come and go with rebalances.
NEB-3303 CommitFailed
  what: The offsets were not committed: the partitions now belong to another member of the group, or the consumer has no group.
  do: Expect that the partition's new owner reads the records since the last commit again. To commit at all, a consumer needs group=….
NEB-3304 MaxPollIntervalExceeded
  what: The program did not poll for records within max_poll_interval, so its consumer left the group.
  do: Poll more often, take fewer records at a time, or raise max_poll_interval.
NEB-3401 BackupFailed
  what: A backup could not be made, read or restored.
  do: `nebula backup check` reads a whole backup; one that was interrupted goes on when the command is typed again.
NEB-3501 TablesMissing
  what: Tables need packages that a plain installation leaves out.
  do: Install the extra `tables`. The error message has the command for this environment.
NEB-3502 RecordSchemaMismatch
  what: A record does not fit the columns of its table.
  do: Leave such records out (on_invalid="skip", --on-invalid skip), keep them (keep), or state the field's type (types=, --type).
NEB-3601 SchemaRefused
  what: The schema registry refused a request of the client, or the client cannot use the schema.
  do: Correct what the message names. `nebula schema check` explains why a schema is incompatible with its subject.
NEB-3602 RegistryUnavailable again
  what: The schema registry did not respond in time.
  do: Check `registry_url`. A Nebula node serves the registry on its HTTP port, P+3000, and only locally unless `listen_http` is set.
NEB-3603 UndecodableRecord
  what: A key or value names an unknown schema, does not fit its schema, or does not fit the requested class.
  do: Check that its producer uses the same registry. `dead_letters` sets such a record aside.
NEB-9001 ClusterFailed
  what: A cluster that a test or the demo started did not get ready or answer in time.
  do: Read the node's log that the message quotes.
"""
