"""Redis servers at their defaults, for comparison.

Redis' own save points stay, so a server that is told to end writes its data to disk and has it when it is back.
"""

import pathlib
import subprocess
from collections.abc import Callable

from . import resp
from .capstan import Shape
from .servers import PEER_PORTS, READY_LIMIT_S, Servers, Trouble, free_base

# What the benchmarks of failover use, too.
NODE_TIMEOUT_MS = 5000
CLUSTER_SETTINGS = ["cluster-enabled yes", f"cluster-node-timeout {NODE_TIMEOUT_MS}"]


class RedisServers(Servers):
    def __init__(self, binary: str, folder: pathlib.Path) -> None:
        super().__init__(folder)
        self.binary = binary

    def start_server(self, port: int, settings: list[str], *flags: str) -> None:
        """Starts a server with `settings` as the lines of its configuration file."""
        folder = self.logs / str(port)
        folder.mkdir(exist_ok=True)
        (folder / "conf").write_text("\n".join([f"port {port}", "bind 127.0.0.1", *settings, ""]))
        self.spawn(port, self.binary, "./conf", *flags, cwd=folder)


class RedisCluster(RedisServers):
    """A Redis Cluster with the interface of `capstan.Dev`."""

    meta: list[int] = []

    def __init__(self, binary: str, folder: pathlib.Path, shape: Shape) -> None:
        super().__init__(binary, folder)
        self.shape, count = shape, shape.shards * (1 + shape.replicas)
        self.base = free_base([*range(count), *range(PEER_PORTS, PEER_PORTS + count)])
        self.data = [self.base + at for at in range(count)]

    def host(self, port: int) -> str:
        return "127.0.0.1"

    def version(self) -> str:
        said = subprocess.run([self.binary, "--version"], capture_output=True, text=True, check=True).stdout
        return "redis-server " + said.split("v=")[1].split()[0]

    def start(self) -> None:
        for port in self.data:
            self.start_server(port, CLUSTER_SETTINGS)
        self.wait_for("all answer", READY_LIMIT_S, lambda: all(resp.holds(resp.ask, port, "PING") for port in self.data))
        nodes = [f"127.0.0.1:{port}" for port in self.data]
        words = ["--cluster-replicas", str(self.shape.replicas), "--cluster-yes"]
        done = subprocess.run(["redis-cli", "--cluster", "create", *nodes, *words], capture_output=True, text=True)
        if done.returncode != 0:
            raise Trouble(f"redis-cli --cluster create: {done.stdout[-2000:]}{done.stderr}")
        self.wait_for("the cluster is whole", READY_LIMIT_S, lambda: not self.unwell())

    def unwell(self) -> list[str]:
        primaries = 0
        for port in self.data:
            try:
                cluster, replication = resp.fields(port, "CLUSTER", "INFO"), resp.fields(port, "INFO", "replication")
                flags = [line.split()[2] for line in resp.ask(port, "CLUSTER", "NODES").decode().splitlines()]
            except (OSError, resp.Failure) as why:
                return [f"{port}: {why}"]
            if cluster["cluster_state"] != "ok" or len(flags) != len(self.data):
                return [f"{port} says cluster_state:{cluster['cluster_state']} and knows {len(flags)} nodes"]
            if any("fail" in flag or "handshake" in flag for flag in flags):
                return [f"{port} sees {' '.join(flags)}"]
            primaries += replication["role"] == "master"
            if replication["role"] == "slave" and replication["master_link_status"] != "up":
                return [f"{port} has no link to its primary"]
        return [] if primaries == self.shape.shards else [f"{primaries} primaries"]

    def parts(self) -> dict[int, str]:
        lines = resp.ask(self.data[0], "CLUSTER", "NODES").decode().splitlines()
        rows = [line.split() for line in lines]
        return {int(row[1].split("@")[0].rsplit(":", 1)[1]): "primary" if "master" in row[2] else "replica" for row in rows}

    def shard_of(self, port: int) -> str | None:
        """The name of its primary, or its own."""
        for line in resp.ask(port, "CLUSTER", "NODES").decode().splitlines():
            row = line.split()
            if "myself" in row[2]:
                return row[0] if row[3] == "-" else row[3]
        return None

    def restart(self, port: int, how: str, limit_s: float, moment: Callable[[str], None]) -> None:
        """Ends the process of this port, starts it again at once, and returns once all is whole."""
        moment("told to end")
        self.end(port, how, limit_s)
        self.start_server(port, CLUSTER_SETTINGS)
        moment("new process")
        self.wait_for("all is whole", limit_s, lambda: not self.unwell())
        moment("whole")
