"""An upgrade of three meta servers and six data nodes, in which a restart puts another release in the place of a process.

The plan is an upgrade that is tried, taken back, and done: all processes but the last data node get the newer release, get the
older one again, and then every process the newer. As long as one process of the older release is there, the cluster must write
only what that one reads, or the way back would be closed; afterwards it must be at the newer release's level, and must turn the older one
away if that level is higher.

Witnesses and the short default lease start at `WITNESS_LEVEL`. An upgrade that reaches it ends with an outage of the meta group.
"""

import argparse
import pathlib
import re
import subprocess
import time
from collections.abc import Callable

from launcher import resp, servers
from launcher.capstan import ByHand, Row, Shape, port_of
from launcher.servers import PEER_PORTS, Trouble

# A process that must not start says so within this.
REFUSED_LIMIT_S = 60
# The leader looks once a second whether everybody reads the next level.
RAISED_LIMIT_S = 60
WITNESS_LEVEL = 7
# The default of `cluster-node-timeout` below that level.
OLD_LEASE_MS = 5000
# The meta leader counts a lease longer by this factor, for clocks that run at different rates.
CLOCK_MARGIN = 1.2
# Longer than a lease and the failure timeout together, so that a primary without witnesses would refuse its clients.
OUTAGE_S = 11


def is_primary(port: int) -> bool:
    return resp.holds(lambda: resp.ask(port, "ROLE")[0] == b"master")


class Upgrade(ByHand):
    def __init__(self, binary: str, folder: pathlib.Path, options: argparse.Namespace) -> None:
        super().__init__(binary, folder, Shape(options.shards, options.replicas, options.meta))
        self.older, self.older_level, self.limit_s = str(options.older), options.older_level, options.limit
        last, most = self.data[-1], [*self.meta, *self.data[:-1]]
        self.plan = [(port, binary) for port in most] + [(port, self.older) for port in reversed(most)]
        self.plan += [(port, binary) for port in [*most, last]]

    def order(self) -> list[int]:
        """The ports to restart, one after the other."""
        return [port for port, _ in self.plan]

    def start(self) -> None:
        self.start_all(self.older)
        self.form()
        self.wait_for("the cluster is whole", 60, lambda: not self.unwell())
        self.wait_for(f"the feature level is {self.older_level}", RAISED_LIMIT_S, lambda: self.level() == self.older_level)

    def form(self) -> None:
        """Shards in the order of the ports, then their replicas."""
        count, each = self.shape.shards, -(-16384 // self.shape.shards)
        for number, port in enumerate(self.data):
            shard = ["--new-shard"] if number < count else ["--shard", str(number % count + 1)]
            self.must("join", f"127.0.0.1:{port}", *shard)
        for number in range(count):
            self.must("add-slots", str(number + 1), f"{number * each}-{min((number + 1) * each, 16384) - 1}")

    def must(self, *words: str) -> None:
        if self.verb(*words) is None:
            raise Trouble(f"`capstan {' '.join(words)}` failed")

    def restart(self, port: int, how: str, limit_s: float, moment: Callable[[str], None]) -> None:
        """Puts the next release of the plan in the place of a process, and returns once all is whole."""
        (planned, binary), lives = self.plan.pop(0), self.lives()
        if planned != port:
            raise Trouble(f"{planned} is next, not {port}")
        moment("told to end")
        self.replace(port, binary, how)
        moment("new process")
        self.await_whole(port, lives, limit_s)
        moment("whole")
        if self.plan:
            self.hold_level(self.older_level, f"{self.data[-1]} is of the older release")
            if self.older_level < WITNESS_LEVEL:
                self.hold_old_leases()
        else:
            newer_level = self.newer_level()
            self.wait_for("the newer formats are used", RAISED_LIMIT_S, lambda: self.level() == newer_level)
            if newer_level > self.older_level:
                self.turn_away()
            self.await_witnesses()
            self.survive_outage()

    def replace(self, port: int, binary: str, how: str = "TERM") -> None:
        """Ends the process of a port, and starts `binary` in its place."""
        self.end(port, how, self.limit_s)
        self.start_server(port, binary)

    def primaries(self) -> list[Row]:
        """Returns the rows of `capstan nodes` for the primaries."""
        return [node for node in self.verb("nodes") or [] if node["role"] == "primary"]

    def lease_ms(self, port: int) -> int:
        return int(resp.ask(port, "CONFIG", "GET", "cluster-node-timeout")[1])

    def witnesses(self, port: int) -> int:
        """Returns the number of witnesses of a node's shard, or -1 if it has no witness set. An older release has no such field."""
        return int(resp.fields(port, "INFO", "cluster").get("capstan_witnesses", -1))

    def hold_old_leases(self) -> None:
        """Checks that no node uses witnesses or a shorter lease, which the older release would not wait for."""
        for port in self.data:
            found = self.witnesses(port), self.lease_ms(port)
            if found != (-1, OLD_LEASE_MS):
                raise Trouble(f"{port} has {found[0]} witnesses and a lease of {found[1]} ms below feature level {WITNESS_LEVEL}")

    def await_witnesses(self) -> None:
        """Waits until every primary has its replicas as witnesses, and a grant of the new default length."""

        def is_upgraded(node: Row) -> bool:
            port = port_of(node)
            counted_ms = self.lease_ms(port) * CLOCK_MARGIN
            return self.witnesses(port) == self.shape.replicas and 0 < node["lease_left_ms"] <= counted_ms < OLD_LEASE_MS

        def all_are_upgraded() -> bool:
            return sum(map(is_upgraded, self.primaries())) == self.shape.shards

        self.wait_for("every primary has witnesses and the new lease", RAISED_LIMIT_S, all_are_upgraded)

    def survive_outage(self) -> None:
        """Kills all meta servers, and starts them again after `OUTAGE_S`. The primaries must serve on, and stay."""
        primaries = sorted(map(port_of, self.primaries()))
        for port in self.meta:
            self.end(port, "KILL")
        time.sleep(OUTAGE_S)
        sources = [resp.fields(port, "INFO", "cluster").get("capstan_lease_source") for port in primaries]
        for port in self.meta:
            self.start_server(port, self.binary)
        if sources != ["promises"] * self.shape.shards:
            raise Trouble(f"without the meta group, the primaries' lease sources are {sources}")
        self.wait_for("the cluster is whole after the outage", self.limit_s, lambda: not self.unwell())
        if sorted(map(port_of, self.primaries())) != primaries:
            raise Trouble("the outage of the meta group caused a failover")

    def check_old_grant_is_awaited(self) -> None:
        """Upgrades a cluster of one shard. As the level rises, the meta leader dies and the primary hangs with a grant of the old
        length. The next leader must wait for that grant, although the lease is now shorter (rule `delay-shorter-lease`)."""
        *most, last = [*self.meta, *self.data]
        for port in most:
            lives = self.lives()
            self.replace(port, self.binary)
            self.await_whole(port, lives, self.limit_s)
        self.replace(last, self.binary)
        # The latest time until which each primary is known to have had a grant.
        granted: dict[int, float] = {}

        def has_witnesses() -> int | None:
            asked = time.monotonic()
            for node in self.primaries():
                granted[port_of(node)] = max(granted.get(port_of(node), 0), asked + node["lease_left_ms"] / 1000)
                if self.witnesses(port_of(node)) > 0:
                    return port_of(node)
            return None

        primary = self.wait_for("the primary has witnesses", RAISED_LIMIT_S, has_witnesses)
        leader = next(port for port, part in self.parts().items() if part == "meta leader")
        worker = int(resp.fields(primary, "INFO", "server")["process_id"])
        servers.tell(worker, "STOP")
        try:
            self.replace(leader, self.binary, "KILL")
            others = [port for port in self.data if port != primary]
            self.wait_for("a replica is promoted", self.limit_s, lambda: any(map(is_primary, others)))
            early_s = granted[primary] - time.monotonic()
        finally:
            servers.tell(worker, "CONT")
        if early_s > 0:
            raise Trouble(f"a replica was promoted {early_s:.2f} s before the old primary's grant expired")

    def newer_level(self) -> int:
        """Returns the highest feature level that the newer release supports."""
        version = subprocess.run([self.binary, "--version"], capture_output=True, text=True, check=True).stdout
        return int(re.findall(r"feature level (\d+)", version)[0])

    def hold_level(self, level: int, why: str) -> None:
        found = self.level()
        if found != level:
            raise Trouble(f"the feature level is {found}, though {why}")

    def turn_away(self) -> None:
        """A process of the older release has come too late, and must say why."""
        port = servers.free_base([0, PEER_PORTS])
        self.start_server(port, self.older)
        servers.wait_for("a node of the older release is turned away", REFUSED_LIMIT_S, lambda: self.processes[port].poll() is not None)
        code, log = self.processes.pop(port).returncode, self.log(port)
        if code == 0 or "start a newer capstan" not in log:
            raise Trouble(f"a node of the older release ended with {code} and no reason:\n{log[-2000:]}")
