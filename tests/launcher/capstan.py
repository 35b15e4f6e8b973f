"""Capstan servers: a standalone node, a cluster of `capstan dev`, and a cluster whose processes are started one by one.

A cluster is healthy when a restarted process has registered again, every primary has its lease, every replica holds a complete
copy, and every meta server answers. `capstan status --json`, `capstan nodes --json` and every data node must agree on that.
"""

import json
import pathlib
import secrets
import signal
import subprocess
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from . import resp
from .servers import PEER_PORTS, READY_LIMIT_S, Servers, Timeout, Trouble, free_base, tell

# The distances from the first client port to the other ports of a cluster.
SENTINEL_PORTS, META_PORTS, METRICS_PORTS = 25, 50, 100
# One question by the command line.
VERB_LIMIT_S = 10
# A node that the leader has not heard of for longer is not well; heartbeats come every half second.
HEARD_MS_MAX = 2000

# An object in the JSON output of a subcommand.
Row = dict[str, Any]


class Shape(NamedTuple):
    shards: int
    replicas: int
    meta: int


def port_of(row: Row) -> int:
    return int(row["address"].rsplit(":", 1)[1])


def unwell(status: Row, nodes: list[Row], shape: Shape) -> list[str]:
    """Returns what keeps a cluster of this shape from being whole, in words."""
    found = []
    if status["state"] != "ok":
        found.append(f"the cluster is {status['state']}: {'; '.join(status['problems'])}")
    meta = status["meta"]
    if not meta["quorum"] or not meta["members"] == meta["reachable"] == shape.meta:
        found.append(f"{meta['reachable']} of {shape.meta} meta servers answer")
    expected = shape.shards * (1 + shape.replicas)
    parts = [node["role"] for node in nodes]
    if parts.count("primary") != shape.shards or len(parts) != expected or "unassigned" in parts:
        found.append(f"{len(parts)} nodes, {parts.count('primary')} of them primaries")
    for node in nodes:
        found.extend(unwell_node(node))
    return found


def unwell_node(node: Row) -> Iterator[str]:
    name, heard = f"{node['role']} {node['address']}", node["heartbeat_age_ms"]
    if node["dead"]:
        yield f"{name} is dead"
    elif heard is None or heard > HEARD_MS_MAX:
        yield f"{name} was last heard {'never' if heard is None else f'{heard} ms ago'}"
    elif node["role"] == "primary" and node["lease_left_ms"] == 0:
        yield f"{name} has no lease: {node['refused_why']}"
    # Not every version of `nodes` says it; then the replica itself is asked.
    elif node["role"] == "replica" and not node.get("whole", True):
        yield f"{name} holds no complete copy"


class Standalone(Servers):
    """One empty node, with its data and its log in `folder`."""

    def __init__(self, binary: str, folder: pathlib.Path) -> None:
        super().__init__(folder)
        self.binary, self.port = binary, free_base()
        self.data = [self.port]

    def start(self, *flags: str) -> None:
        self.spawn("standalone", self.binary, "node", "--port", self.port, "--bind", "127.0.0.1", *flags, cwd=self.logs)
        self.wait_for("the standalone node answers", READY_LIMIT_S, lambda: resp.holds(self.is_ready))

    def is_ready(self) -> bool:
        return resp.fields(self.port, "INFO", "persistence").get("loading") == "0" and resp.ask(self.port, "DBSIZE") == 0


class Cluster(Servers):
    """The ports of a cluster, and the questions to it. `Dev` and `ByHand` start one."""

    def __init__(self, binary: str, folder: pathlib.Path, shape: Shape) -> None:
        super().__init__(folder)
        self.binary, self.shape, self.folder = binary, shape, folder / "cluster"
        self.secret_flags = ["--secret-file", str(self.folder / "secret")]
        count = shape.shards * (1 + shape.replicas)
        blocks = [range(start, start + count) for start in (0, SENTINEL_PORTS, METRICS_PORTS, PEER_PORTS)]
        blocks += [range(start, start + shape.meta) for start in (META_PORTS, META_PORTS + METRICS_PORTS)]
        self.base = free_base([offset for block in blocks for offset in block])
        self.data, self.sentinels, self.metrics, _, self.meta, _ = ([self.base + offset for offset in block] for block in blocks)

    def host(self, port: int) -> str:
        return "127.0.0.1"

    def address(self, port: int) -> str:
        return f"{self.host(port)}:{port}"

    def version(self) -> str:
        return subprocess.run([self.binary, "--version"], capture_output=True, text=True, check=True).stdout.splitlines()[0]

    def run(self, *words: object, ports: list[int] | None = None, limit_s: float = VERB_LIMIT_S) -> str:
        """Runs a subcommand against the meta servers at `ports`, or all of them, and returns its output. Raises if it fails."""
        command = [self.binary, *map(str, words), "--meta", ",".join(map(self.address, ports or self.meta)), *self.secret_flags]
        name = f"`capstan {' '.join(map(str, words))}`"
        try:
            done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=limit_s)
        except subprocess.TimeoutExpired as late:
            raise Timeout(f"{name} did not end within {limit_s} s: {(late.stdout or b'').decode(errors='replace')}") from late
        if done.returncode != 0:
            raise Trouble(f"{name} ended with {done.returncode}: {done.stdout}{done.stderr}")
        return done.stdout

    def verb(self, *words: str, ports: list[int] | None = None) -> Any:
        """Returns what a subcommand prints as JSON, or None if it fails."""
        try:
            return json.loads(self.run(*words, "--json", ports=ports))
        except Trouble:
            return None

    def level(self) -> int:
        status = self.verb("status")
        return status["feature_level"]["level"] if status else 0

    def unwell(self) -> list[str]:
        status = self.verb("status")
        nodes = self.verb("nodes") if status else None
        if not nodes:
            return ["the meta group does not answer"]
        return unwell(status, nodes, self.shape) or self.unwell_to_clients(nodes)

    def unwell_to_clients(self, nodes: list[Row]) -> list[str]:
        for node in nodes:
            port = port_of(node)
            try:
                if resp.fields(port, "CLUSTER", "INFO").get("cluster_state") != "ok":
                    return [f"data node {port} does not say cluster_state:ok"]
                if node["role"] == "replica" and resp.fields(port, "INFO", "replication").get("master_link_status") != "up":
                    return [f"replica {port} has no link to its primary"]
                if resp.fields(port, "INFO", "persistence").get("aof_rewrite_in_progress") == "1":
                    return [f"data node {port} is writing a checkpoint, which may be its first"]
            except (OSError, resp.Failure) as why:
                return [f"data node {port}: {why}"]
        return []

    def parts(self) -> dict[int, str]:
        """What each port is at this moment: `primary of shard 1`, `meta leader`."""
        nodes, members = self.verb("nodes") or [], self.verb("meta", "members") or {"members": []}
        parts = {port_of(node): f"{node['role']} of shard {node['shard']}" for node in nodes}
        for member in members["members"]:
            parts[port_of(member)] = "meta leader" if member["leader"] else "meta follower"
        return parts

    def shard_of(self, port: int) -> int | None:
        return next((node["shard"] for node in self.verb("nodes") or [] if port_of(node) == port), None)

    def await_whole(self, port: int, lives: dict[int, int], limit_s: float) -> None:
        """Returns once the process that came is in its place, and nothing is amiss."""
        try:
            self.wait_for("all is whole", limit_s, lambda: self.new_life(port, lives) and not self.unwell())
        except Timeout as late:
            raise Timeout(f"{late}; {'; '.join(self.unwell()) or 'the new life is not registered'}") from late

    def lives(self) -> dict[int, int]:
        """The counter of each data node's life."""
        return {port_of(node): node["incarnation"] for node in self.verb("nodes") or []}

    def new_life(self, port: int, before: dict[int, int]) -> bool:
        """Whether the process that came is in its place: what is known of the old one may still look fresh."""
        if port not in self.meta:
            return self.lives().get(port, 0) > before.get(port, 0)
        # It answers itself, and lacks nothing that the group has committed.
        told = self.verb("meta", "members", ports=[port])
        return told is not None and all(member["reachable"] and member["lag"] == 0 for member in told["members"])


class Dev(Cluster):
    """A cluster of `capstan dev`, which restarts a process that ends."""

    def launch(self, *flags: object) -> None:
        self.spawn("capstan-dev", self.binary, "dev", "--port", self.base, "--dir", self.folder, *flags)

    def start(self) -> None:
        self.launch("--shards", self.shape.shards, "--replicas", self.shape.replicas, "--meta", self.shape.meta)
        self.wait_for("`capstan dev` is ready", READY_LIMIT_S, lambda: not self.unwell())

    def pids(self) -> dict[int, int]:
        lines = (self.folder / "pids").read_text().splitlines()
        return {int(port): int(pid) for port, pid in (line.split() for line in lines)}

    def restart(self, port: int, how: str, limit_s: float, moment: Callable[[str], None]) -> None:
        """Ends the process of this port, and returns once another one serves and all is whole."""
        before, lives = self.pids().get(port), self.lives()
        if before is None:
            raise Trouble(f"no process is listed for port {port}")
        moment("told to end")
        tell(before, how)
        self.wait_for(f"{port} has a new process", limit_s, lambda: self.pids().get(port) not in (None, before))
        moment("new process")
        self.await_whole(port, lives, limit_s)
        moment("whole")


class ByHand(Cluster):
    """A cluster whose processes are started one by one, as an operator does it, so that each can have its own binary."""

    # No node hands over to another that is leaving too.
    stop_signal = signal.SIGINT

    def __init__(self, binary: str, folder: pathlib.Path, shape: Shape) -> None:
        super().__init__(binary, folder, shape)
        # The binary with which each port was last started.
        self.binaries: dict[int, str] = {}

    def start_server(self, port: int, binary: str) -> None:
        self.binaries[port] = binary
        flags = ["--port", port, "--bind", self.host(port), "--dir", self.folder / str(port), *self.secret_flags]
        if port in self.meta:
            peers = ",".join(f"{number}@{self.address(other)}" for number, other in enumerate(self.meta, 1))
            self.spawn(port, binary, "meta", "--id", self.meta.index(port) + 1, "--peers", peers, *flags)
        else:
            self.spawn(port, binary, "node", "--meta", ",".join(map(self.address, self.meta)), *flags)

    def start_all(self, binary: str) -> None:
        """Starts all processes, and returns once the data nodes are registered. They belong to no shard yet."""
        self.folder.mkdir()
        (self.folder / "secret").write_text(secrets.token_hex(32))
        for port in [*self.meta, *self.data]:
            self.start_server(port, binary)
        self.wait_for("all data nodes are registered", READY_LIMIT_S, lambda: len(self.verb("nodes") or []) == len(self.data))
