"""The servers under test: a cluster of three shards with replicas, and HAProxy, which deals connections to all its gateways in turn."""

import collections
import json
import pathlib
import shutil
import subprocess

from launcher import resp
from launcher.capstan import ByHand, Shape, port_of
from launcher.servers import Trouble, free_base

LIMIT_S = 90
HOMES = {database * 10125 % 16384 for database in range(1, 16)}
# How many slots of each shard `capstan move-slots` moves beside the homes, and how many of each cache redis-cli moves.
MOVED_SLOTS, RESHARDED_SLOTS = 1000, 5

# No health checks: a busy machine could fail one, and no gateway stops.
HAPROXY = """\
listen gateways
    mode tcp
    bind 127.0.0.1:{port}
    balance roundrobin
    retries 0
    timeout connect 1m
    timeout client 1h
    timeout server 1h
"""


class Gateways(ByHand):
    def __init__(self, binary: str, folder: pathlib.Path) -> None:
        super().__init__(binary, folder, Shape(shards=3, replicas=1, meta=1))
        self.proxy = free_base(range(1 + len(self.data)))
        self.gateways = {port: self.proxy + number for number, port in enumerate(self.data, 1)}

    def spawn(self, name: int | str, *command: object, cwd: pathlib.Path | None = None) -> None:
        """Gives each data node its gateway port."""
        flags = ["--gateway-port", self.gateways[int(name)]] if name in self.gateways else []
        super().spawn(name, *command, *flags, cwd=cwd)

    def start(self) -> None:
        self.start_all(self.binary)
        self.order("create", *map(self.address, self.data), "--replicas", self.shape.replicas, "--yes")
        # No lease expires, and no planned change or command is given up, because the machine is busy.
        for name, value in [("cluster-node-timeout", 60_000), ("hold-limit", 10_000), ("gateway-timeout", 60_000)]:
            self.order("settings", "set", name, value)
        self.await_health()
        configuration = self.logs / "haproxy.cfg"
        servers = "".join(f"    server {port} 127.0.0.1:{port}\n" for port in self.gateways.values())
        configuration.write_text(HAPROXY.format(port=self.proxy) + servers)
        self.spawn("haproxy", shutil.which("haproxy") or "/usr/sbin/haproxy", "-db", "-f", configuration)
        self.wait_for("HAProxy answers", LIMIT_S, lambda: resp.holds(resp.ask, self.proxy, "PING"))

    def order(self, *words: object) -> str:
        """Runs a subcommand of `capstan` against this cluster, and returns its output."""
        return self.run(*words, "--timeout", LIMIT_S, limit_s=2 * LIMIT_S)

    def await_health(self) -> None:
        self.wait_for("the cluster is healthy", LIMIT_S, lambda: not self.unwell())

    def url(self, database: int) -> str:
        return f"redis://127.0.0.1:{self.proxy}/{database}"

    def primaries(self) -> dict[int, int]:
        """Returns the shard of each primary, by port."""
        return {port_of(node): node["shard"] for node in json.loads(self.order("nodes", "--json")) if node["role"] == "primary"}

    def owners(self, asked: int) -> dict[int, int]:
        """Returns the port of each slot's primary, as the node `asked` knows it."""
        ranges = resp.ask(asked, "CLUSTER", "SLOTS", limit_s=LIMIT_S)
        return {slot: primary[1] for first, last, primary, *_ in ranges for slot in range(first, last + 1)}

    def await_new_owners(self, before: dict[int, int], slots: set[int]) -> None:
        """Returns once the cluster is healthy, and every node names another primary than `before` for these slots."""

        def changed() -> bool:
            return all(view.get(slot, before[slot]) != before[slot] for view in map(self.owners, self.data) for slot in slots)

        self.wait_for(f"{len(slots)} slots have left their nodes", LIMIT_S, lambda: resp.holds(changed))
        self.await_health()

    def clients(self) -> dict[tuple[int, str], int]:
        """Returns the database of each client, by the port of its gateway and its id."""
        found: dict[tuple[int, str], int] = {}
        for port in self.gateways.values():
            with resp.Connection(port, LIMIT_S) as gateway:
                own_id = str(gateway.ask("CLIENT", "ID"))
                rows = [dict(field.split("=", 1) for field in line.split()) for line in gateway.ask("CLIENT", "LIST").decode().splitlines()]
            found |= {(port, row["id"]): int(row["db"]) for row in rows if row["laddr"].endswith(f":{port}") and row["id"] != own_id}
        return found

    def fail_over(self, owners: dict[int, int]) -> set[int]:
        """Fails over every shard. Like the other changes, it returns the slots that must have a new primary."""
        for shard in self.primaries().values():
            self.order("failover", shard)
        return set(owners)

    def move_slots(self, owners: dict[int, int]) -> set[int]:
        """Moves the homes and the last slots of each shard to the next shard."""
        shards = self.primaries()
        ports, moved = list(shards), set()
        for source, target in zip(ports, ports[1:] + ports[:1], strict=True):
            owned = sorted(slot for slot, owner in owners.items() if owner == source)
            slots = set(owned[-MOVED_SLOTS:]) | HOMES.intersection(owned)
            self.order("move-slots", shards[source], shards[target], ",".join(map(str, sorted(slots))))
            moved |= slots
        return moved

    def cached_slots(self, among: set[int]) -> set[int]:
        """Returns, for each cache, the lowest slots of `among` that have keys which it reads in every round."""
        slots = collections.defaultdict(set)
        for key in map(bytes.decode, resp.ask(self.proxy, "KEYS", "*lasting*", limit_s=LIMIT_S)):
            slots[key.partition(":")[0]].add(resp.slot_of(key))
        return {slot for used in slots.values() for slot in sorted(used & among)[:RESHARDED_SLOTS]}

    def reshard(self, owners: dict[int, int]) -> set[int]:
        """Moves some slots of the caches key by key.

        redis-cli takes a shard's lowest slots, and is slow. So the chosen slots first go to a shard that has only higher ones.
        """
        shards = self.primaries()
        holder, target, source = sorted(shards, key=lambda port: min(slot for slot in owners if owners[slot] == port))
        slots = self.cached_slots({slot for slot in owners if owners[slot] == holder} - HOMES)
        if not slots:
            return slots
        self.order("move-slots", shards[holder], shards[source], ",".join(map(str, sorted(slots))))
        self.await_new_owners(owners, slots)
        source_id, target_id = (resp.ask(port, "CLUSTER", "MYID", limit_s=LIMIT_S).decode() for port in (source, target))
        command = ["redis-cli", "--cluster", "reshard", self.address(source), "--cluster-from", source_id, "--cluster-to", target_id]
        command += ["--cluster-slots", str(len(slots)), "--cluster-yes"]
        try:
            done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=2 * LIMIT_S)
        except subprocess.TimeoutExpired as late:
            raise Trouble(str(late)) from late
        if done.returncode != 0:
            raise Trouble(f"`{' '.join(command)}` ended with {done.returncode}: {done.stdout[-1000:]}{done.stderr}")
        if stayed := slots - {slot for slot, owner in self.owners(target).items() if owner == target}:
            raise Trouble(f"redis-cli has not moved the slots {sorted(stayed)}")
        return slots
