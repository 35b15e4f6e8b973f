"""Runs a cluster of x86 and Arm servers with every data type, through failovers, a migration and an exchange of their files.

    mixed_cluster.py X86_BINARY ARM_BINARY      `run` calls this where the kernel can start both

A standalone x86 node gets the same commands as the cluster, and the cluster's replies must equal its replies.
"""

import os
import pathlib
import random
import re
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

import workload  # noqa: E402
from launcher import harness, resp  # noqa: E402
from launcher.capstan import ByHand, Shape, Standalone, port_of  # noqa: E402
from launcher.harness import Tally, say  # noqa: E402
from launcher.servers import Timeout, Trouble, tell  # noqa: E402

# Emulated servers are about ten times slower.
LIMIT_S = 180


class MixedCluster(ByHand):
    """Two shards. Each has one node of each architecture, and their primaries are of different architectures."""

    def __init__(self, x86: str, arm: str, folder: pathlib.Path, reference: Standalone, seed: int) -> None:
        super().__init__(x86, folder, Shape(shards=2, replicas=1, meta=3))
        self.x86, self.arm, self.reference = x86, arm, reference
        self.rng, self.rounds = random.Random(seed), 0

    def form(self) -> None:
        """Starts all servers, and forms two shards without replicas."""
        self.folder.mkdir()
        (self.folder / "secret").touch(0o600)
        (self.folder / "secret").write_text(self.rng.randbytes(32).hex())
        for port, binary in zip(self.meta + self.data, [self.arm, self.x86, self.arm, self.x86, self.arm, self.arm, self.x86], strict=True):
            self.start_server(port, binary)
        self.wait_for("all data nodes are registered", LIMIT_S, lambda: len(self.verb("nodes") or []) == len(self.data))
        self.run("create", *map(self.address, self.data[:2]), "--yes", limit_s=LIMIT_S)
        self.wait_for("the newest commands work", LIMIT_S, self.has_newest_level)

    def has_newest_level(self) -> bool:
        newest = resp.fields(self.reference.port, "INFO", "server")["capstan_feature_level"]
        return all(resp.fields(port, "INFO", "server")["capstan_feature_level"] == newest for port in self.data)

    def add_replicas(self) -> None:
        for primary, replica in zip(self.data[:2], self.data[2:], strict=True):
            self.run("add-node", self.address(replica), "--shard", self.shard_of(primary), limit_s=LIMIT_S)

    def primaries(self) -> list[int]:
        return [port_of(node) for node in self.verb("nodes") or [] if node["role"] == "primary"]

    def await_health(self) -> None:
        try:
            self.wait_for("the cluster is healthy", LIMIT_S, lambda: not self.unwell())
        except Timeout as late:
            raise Timeout(f"{late}: {'; '.join(self.unwell())}") from late
        self.wait_for("`capstan check` passes", LIMIT_S, lambda: self.verb("check") is not None)

    def ask(self, command: workload.Command) -> object:
        """Sends a command to the primary of its key."""
        try:
            return resp.ask(self.data[0], *command, limit_s=LIMIT_S)
        except resp.Failure as error:
            moved = re.fullmatch(r"MOVED \d+ .*:(\d+)", str(error))
            if not moved:
                raise Trouble(f"{command[0]} {command[1]!r:.40}: {error}") from error
            return resp.ask(int(moved[1]), *command, limit_s=LIMIT_S)

    def differences(self, commands: list[workload.Command]) -> list[str]:
        """Sends the commands to the cluster and the reference, and describes the replies that differ."""
        found = []
        for command in commands:
            reply, expected = self.ask(command), resp.ask(self.reference.port, *command, limit_s=LIMIT_S)
            if reply != expected:
                found.append(f"{command[0]} {command[1]!r:.40} returned {reply!r:.300}, expected {expected!r:.300}")
        return found

    def write_round(self, tally: Tally) -> None:
        found = self.differences([*(workload.creations() if self.rounds == 0 else []), *workload.writes(self.rng, self.rounds)])
        tally.hold(f"the replies to the writes of round {self.rounds}", not found, "\n".join(found))
        self.rounds += 1

    def check(self, tally: Tally, moment: str) -> None:
        """Compares the reads with the reference, and the replicas with their primaries."""
        self.await_health()
        found = self.differences(list(workload.reads(self.rng)))
        tally.hold(f"the reads {moment}", not found, "\n".join(found))
        report = self.run("verify", limit_s=LIMIT_S)
        tally.hold(f"`capstan verify` {moment}", report.count("identical") == self.shape.shards, report)
        say(f"checked {moment}")

    def fail_over(self, tally: Tally) -> None:
        before = self.primaries()
        for port in before:
            self.run("failover", self.shard_of(port), limit_s=LIMIT_S)
        self.await_health()
        tally.hold("both shards have another primary", set(before).isdisjoint(self.primaries()))

    def kill_primaries(self) -> None:
        """Kills each primary in turn. Its replica takes over, and its supervisor starts it again."""
        for port in self.primaries():
            tell(int(resp.fields(port, "INFO", "server")["process_id"]), "KILL")
            self.await_replacement(port)
            self.await_health()

    def await_replacement(self, port: int) -> None:
        self.wait_for(f"{port} is replaced", LIMIT_S, lambda: len(set(self.primaries()) - {port}) == self.shape.shards)

    def exchange_files(self, tally: Tally) -> None:
        """Stops all servers, and starts each directory with the binary of the other architecture."""
        self.wait_for("every node has stored its graph", LIMIT_S, lambda: all(map(self.has_stored_graph, self.data)))
        for port in self.data + self.meta:
            self.end(port, "INT", LIMIT_S)
        log_lengths = {port: len(self.log(port)) for port in self.data}
        for port in self.meta + self.data:
            self.start_server(port, self.arm if self.binaries[port] == self.x86 else self.x86)
        self.await_health()
        for port, length in log_lengths.items():
            tally.hold(f"{port} loads its own files", resp.fields(port, "INFO", "stats")["sync_full"] == "0")
            self.await_log(port, length, "vector graph restored")

    def has_stored_graph(self, port: int) -> bool:
        return any((self.folder / str(port)).glob("vector-graphs/*.graph"))

    def await_log(self, port: int, start: int, text: str) -> None:
        self.wait_for(f"{port} logs `{text}`", LIMIT_S, lambda: text in self.log(port)[start:])

    def exchange_backups(self, tally: Tally) -> None:
        for name, maker, restorer in [("x86", self.x86, self.arm), ("Arm", self.arm, self.x86)]:
            self.binary = maker
            self.run("backup", "create", self.logs / name, limit_s=LIMIT_S)
            self.binary = restorer
            self.run("backup", "restore", self.logs / name, "--replace", "--yes", limit_s=LIMIT_S)
            self.check(tally, f"after restoring the backup of {name}")


def scenario(tally: Tally, cluster: MixedCluster) -> None:
    cluster.form()
    cluster.write_round(tally)
    cluster.add_replicas()
    cluster.check(tally, "after full syncs")
    cluster.write_round(tally)
    cluster.fail_over(tally)
    cluster.check(tally, "after planned failovers")
    cluster.write_round(tally)
    cluster.check(tally, "after writes to the new primaries")
    cluster.kill_primaries()
    cluster.check(tally, "after crashes")
    # The data is then partly in checkpoints, and partly in the WAL.
    for port in cluster.data:
        resp.ask(port, "SAVE", limit_s=LIMIT_S)
    cluster.write_round(tally)
    cluster.exchange_files(tally)
    cluster.check(tally, "on the other architecture's files")
    # The migrations come after the exchange of files, because they can leave a stored graph outdated.
    cluster.run("move-slots", 1, 2, "--count", 8000, limit_s=LIMIT_S)
    cluster.run("move-slots", 2, 1, "--count", 8000, limit_s=LIMIT_S)
    cluster.check(tally, "after slot migrations")
    cluster.exchange_backups(tally)


def checks(tally: Tally) -> None:
    x86, arm = map(os.path.abspath, sys.argv[1:])
    seed = int(os.environ.get("CAPSTAN_SEED", random.randrange(2**32)))
    say(f"CAPSTAN_SEED={seed}")
    out = harness.TARGET / "arm"
    harness.fresh(out)
    with tempfile.TemporaryDirectory() as name:
        reference = Standalone(x86, pathlib.Path(name))
        cluster = MixedCluster(x86, arm, pathlib.Path(name), reference, seed)
        try:
            reference.start()
            scenario(tally, cluster)
        finally:
            cluster.stop()
            reference.stop()
            harness.keep_logs(pathlib.Path(name), out)


if __name__ == "__main__":
    sys.exit(harness.run(checks))
