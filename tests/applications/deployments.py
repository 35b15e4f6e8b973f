"""The servers under test: a standalone node, and a cluster of two shards whose slots can be given to other nodes in three ways."""

import json
import pathlib
from typing import Any

from launcher import capstan, resp
from launcher.capstan import Shape, port_of
from launcher.servers import tell

LIMIT_S = 90


def ask(port: int, *words: str) -> Any:
    return resp.ask(port, *words, limit_s=LIMIT_S)


class Standalone(capstan.Standalone):
    mode = "standalone"


class Cluster(capstan.Dev):
    mode = "cluster"

    def __init__(self, binary: str, folder: pathlib.Path, shards: int = 2) -> None:
        super().__init__(binary, folder, Shape(shards=shards, replicas=1, meta=1))
        self.port = self.base

    def start(self) -> None:
        super().start()
        # No lease expires and no planned change is given up because the machine is busy.
        for name, value in [("cluster-node-timeout", "60000"), ("hold-limit", "10000")]:
            self.order("settings", "set", name, value)

    def order(self, *words: str) -> str:
        """Runs a subcommand of `capstan` against this cluster, and returns its output."""
        return self.run(*words, "--timeout", LIMIT_S, limit_s=2 * LIMIT_S)

    def primaries(self) -> dict[int, int]:
        """The shard of each primary, by port."""
        nodes = json.loads(self.order("nodes", "--json"))
        return {port_of(node): node["shard"] for node in nodes if node["role"] == "primary"}

    def owners(self, slots: set[int], asked: int) -> dict[int, int]:
        """The port that the node `asked` sends clients to, for each slot that it knows as served."""
        ranges = ask(asked, "CLUSTER", "SLOTS")
        return {slot: primary[1] for first, last, primary, *_ in ranges for slot in slots if first <= slot <= last}

    def slots_of(self, name: str) -> set[int]:
        """The slots of the keys and shard channels that contain this name, as the nodes report them."""
        found = set()
        for port in self.data:
            with resp.Connection(port, LIMIT_S) as node:
                names = node.ask("KEYS", f"*{name}*") + node.ask("PUBSUB", "SHARDCHANNELS", f"*{name}*")
                found |= {node.ask("CLUSTER", "KEYSLOT", each) for each in names}
        return found

    def await_new_owners(self, before: dict[int, int]) -> None:
        """Returns once the cluster is healthy, and every node names another owner for every slot."""

        def changed() -> bool:
            views = [self.owners(set(before), port) for port in self.data]
            return all(view.get(slot, old) != old for view in views for slot, old in before.items()) and not self.unwell()

        self.wait_for(f"every slot has left its node: {before}", LIMIT_S, lambda: resp.holds(changed))

    def fail_over(self, owners: dict[int, int]) -> None:
        shards = self.primaries()
        for port in set(owners.values()):
            self.order("failover", str(shards[port]))

    def move_slots(self, owners: dict[int, int]) -> None:
        shards = self.primaries()
        for port in set(owners.values()):
            (target,) = (shard for other, shard in shards.items() if other != port)
            slots = ",".join(str(slot) for slot in sorted(owners) if owners[slot] == port)
            self.order("move-slots", str(shards[port]), str(target), slots)

    def await_replica(self, port: int) -> None:
        """Returns once the replica has everything that this primary has written so far. WAIT counts only a connection's own writes."""
        keys = {resp.slot_of(key): key for key in (f"barrier:{index}" for index in range(100))}
        slot = next(slot for slot, owner in self.owners(set(keys), port).items() if owner == port)
        with resp.Connection(port, LIMIT_S) as primary:
            primary.ask("SET", keys[slot], "")
            primary.ask("WAIT", 1, 0)

    def crash(self, owners: dict[int, int]) -> None:
        """Kills the worker of each primary. Replication is asynchronous, so the replicas catch up first."""
        workers = []
        for port in set(owners.values()):
            self.await_replica(port)
            workers.append(int(ask(port, "INFO", "server").split(b"process_id:")[1].split()[0]))
        for worker in workers:
            tell(worker, "KILL")
