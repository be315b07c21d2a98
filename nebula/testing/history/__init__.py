"""One checker for every run of a cluster, simulated or of real processes:
it finds what clients saw and must not have seen.

A run tells a `History` what its clients do and see, in the order of the calls.
When it is over, it reads everything back and asks for the verdict:

    >>> from nebula.testing.history.recorder import History
    >>> history = History()
    >>> orders = history.topic("orders")
    >>> writer = history.writer("w1")

    Each record carries its writer's name and its number. Nothing is said of a record whose fate is unknown.

    >>> first, second, third = (writer.send(orders) for _ in range(3))
    >>> writer.stored(first, partition=0, offset=0)
    >>> writer.stored(second, partition=0, offset=1)

    A reader gets records of one partition. Everything is read back in the end.

    >>> reader = orders.reader("r1", 0)
    >>> reader.got(0, "w1", first)
    >>> orders.read_back(0, start=0, end=1, records=[history.record(0, ("w1", first))])
    >>> for violation in history.judge():
    ...     print(violation.rule, violation.where, violation.what, sep=": ")
    lost: orders-0: w1:1 was acknowledged at offset 1 and is not there
    went back: orders-0: the last reader saw the end offset 2, then 1

The rules understand topics that are deleted and made again, trimmed logs, retention, compaction, groups whose offsets
are set by hand, and requests whose outcome nobody knows. They need no clock, socket, process or thread, and their time
grows with the number of records.

    recorder.py     what a run calls: topics, writers, readers, observers and groups
    values.py       records that say who wrote them
    evidence.py     what the judge gets, by partition
    judge.py        the judge, and the table of all rules
    transactions.py what producers know of their transactions, and the rule for these
    tasks.py        what the workers of a queue did, and the rules for that
    appends.py      the calls with an ID or a version, and the rules for these
    copies.py       the rule for exactly-once copies of a topic
"""
