"""Redis 8.8 with two replicas and three Sentinels, for comparison. The faults hit only the primary, never a Sentinel."""

import os
import pathlib

from group import Group
from launcher import resp
from launcher.harness import TARGET
from launcher.redis_servers import NODE_TIMEOUT_MS, RedisServers
from launcher.servers import Trouble, free_base

NODES = 3


def binary() -> str:
    path = pathlib.Path(os.environ.get("REDIS8_BIN") or TARGET / "newer/redis/bin") / "redis-server"
    if not path.exists():
        raise Trouble(f"{path} is missing: run .ci/setup")
    return str(path.absolute())


class RedisGroup(RedisServers, Group):
    def __init__(self, folder: pathlib.Path) -> None:
        super().__init__(binary(), folder)
        base = free_base(range(2 * NODES))
        self.data, self.sentinels = ([start + index for index in range(NODES)] for start in (base, base + NODES))

    def start(self) -> None:
        primary, *replicas = self.data
        self.start_server(primary, [])
        for port in replicas:
            self.start_server(port, [f"replicaof 127.0.0.1 {primary}"])
        watch = [f"sentinel monitor mymaster 127.0.0.1 {primary} 2", f"sentinel down-after-milliseconds mymaster {NODE_TIMEOUT_MS}"]
        for port in self.sentinels:
            self.start_server(port, watch, "--sentinel")

    def is_healthy(self) -> bool:
        return self.replicates() and all(self.sees_all(port) for port in self.sentinels)

    def sees_all(self, sentinel: int) -> bool:
        """Returns whether this Sentinel sees every other process as healthy, and has no failover in progress."""
        rows = [resp.ask(sentinel, "SENTINEL", "MASTER", "mymaster")]
        rows += resp.ask(sentinel, "SENTINEL", "REPLICAS", "mymaster") + resp.ask(sentinel, "SENTINEL", "SENTINELS", "mymaster")
        instances = [dict(zip(row[::2], row[1::2], strict=True)) for row in rows]
        flags = [instance[b"flags"] for instance in instances]
        is_linked = all(instance.get(b"master-link-status", b"ok") == b"ok" for instance in instances)
        return is_linked and flags == [b"master", b"slave", b"slave", b"sentinel", b"sentinel"]

    def pids_of(self, port: int) -> list[int]:
        return [self.processes[port].pid]

    def revive(self, port: int) -> None:
        self.processes[port].wait()
        successor = (self.named_primaries(self.sentinels) - {port}).pop()
        self.start_server(port, [f"replicaof 127.0.0.1 {successor}"])
