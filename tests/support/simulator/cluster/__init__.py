"""Whole nodes, simulated: `NebulaNode` itself runs on a machine whose time, network, disk and threads are simulated.

Nothing of the product is left out or replaced. The node gets another `System` (`nebula.broker.disk.system`) and another
reactor, and clients speak Kafka's protocol to it. So what is tried here is what runs: the descriptors, the sync rounds
on their threads, the links between nodes, the birth of the cluster, and everything that clients may ask.

- `files`: files by their descriptors, as strict as Linux:
  what was not synced may go, a failed sync forgets, descriptors run out.
- `system`: threads, clocks and chance. `network`: connections and datagrams that are slow, cut and lost.
  `reactor`: Twisted's reactor.
- `machine`, `member`: a machine that loses its power, its disk or its process,
  and the node that is started there again.
- `cluster`: the nodes together, and what must hold at every moment. `settled`: what must hold when all is over.
- `users`, `operator`: programs that publish and read, and people who change topics.
  `faults`: what happens to machines meanwhile.
- `world`: all of that from one seed. `scene`: only what a test tells.
- `under_load`: worlds with slow links and unequal nodes, which check progress while the load continues.
- `weeks`: retention and the expiry of offsets, while the clocks jump forward for weeks.
- `jobs`: queue workers of each kind, and the world that holds them to their contract.
- `mirror_source`, `mirrors`: a second cluster that loses records,
  and the world and the scene of a mirror that follows it.
"""
