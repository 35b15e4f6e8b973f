"""Redis 8.8 with two replicas and three Sentinels, for comparison. The faults hit only the primary, never a Sentinel."""

import os
import pathlib
import subprocess

import resp
import servers
from group import Group
from harness import TARGET
from redis_servers import NODE_TIMEOUT_MS
from servers import Trouble

NODES = 3


def binary() -> pathlib.Path:
    path = pathlib.Path(os.environ.get("REDIS8_BIN") or TARGET / "newer/redis/bin") / "redis-server"
    if not path.exists():
        raise Trouble(f"{path} is missing: run .ci/setup")
    return path


class RedisGroup(Group):
    def __init__(self, folder: pathlib.Path) -> None:
        self.folder = folder / "cluster"
        base = servers.free_base(range(2 * NODES))
        self.data, self.sentinels = ([start + index for index in range(NODES)] for start in (base, base + NODES))
        self.running: dict[int, subprocess.Popen[bytes]] = {}

    def spawn(self, port: int, settings: list[str], *flags: str) -> None:
        folder = self.folder / str(port)
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "conf").write_text("\n".join([f"port {port}", "bind 127.0.0.1", "logfile log", *settings, ""]))
        self.running[port] = subprocess.Popen([binary(), "./conf", *flags], cwd=folder, stdin=subprocess.DEVNULL, start_new_session=True)

    def start(self) -> None:
        primary, *replicas = self.data
        self.spawn(primary, [])
        for port in replicas:
            self.spawn(port, [f"replicaof 127.0.0.1 {primary}"])
        watch = [f"sentinel monitor mymaster 127.0.0.1 {primary} 2", f"sentinel down-after-milliseconds mymaster {NODE_TIMEOUT_MS}"]
        for port in self.sentinels:
            self.spawn(port, watch, "--sentinel")

    def stop(self) -> None:
        for port, process in self.running.items():
            servers.end(process, f"redis-server {port}")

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

    def processes(self, port: int) -> list[int]:
        return [self.running[port].pid]

    def revive(self, port: int) -> None:
        self.running[port].wait()
        successor = (self.named_primaries(self.sentinels) - {port}).pop()
        self.spawn(port, [f"replicaof 127.0.0.1 {successor}"])
