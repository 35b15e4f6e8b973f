"""A cluster whose processes are started one by one, as an operator does it: three meta servers, six data nodes, each with the
binary of its release. A restart puts another release in its place.

The plan is an upgrade that is tried, taken back, and done: all processes but the last data node get the newer release, get the
older one again, and then every process the newer. As long as one process of the older release is there, the cluster must write
only what that one reads, or the way back would be closed; afterwards it must be at the newer release's level, and must turn the older one
away if that level is higher.

Witnesses and the short default lease start at `WITNESS_LEVEL`. An upgrade that reaches it ends with an outage of the meta group.
"""

import re
import secrets
import signal
import subprocess
import time

import resp
import servers
from capstan import Capstan, Timeout, Trouble, port_of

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


def is_primary(port):
    try:
        return resp.ask(port, "ROLE")[0] == b"master"
    except (OSError, resp.Failure):
        return False


class ByHand(Capstan):
    title = "capstan, upgraded"

    def __init__(self, binary, folder, shape):
        super().__init__(binary, folder, shape)
        self.older, self.processes = shape.older, {}
        self.logs = self.folder / "logs"
        last, most = self.data[-1], [*self.meta, *self.data[:-1]]
        self.plan = [(port, binary) for port in most] + [(port, self.older) for port in reversed(most)]
        self.plan += [(port, binary) for port in [*most, last]]

    def order(self):
        """The ports to restart, one after the other."""
        return [port for port, _ in self.plan]

    def start(self):
        self.logs.mkdir(parents=True)
        (self.folder / "secret").write_text(secrets.token_hex(32))
        for port in [*self.meta, *self.data]:
            self.spawn(port, self.older)
        servers.wait_for("all data nodes are registered", 60, lambda: len(self.verb("nodes") or []) == len(self.data), self.alive)
        self.form()
        servers.wait_for("the cluster is whole", 60, lambda: not self.unwell(), self.alive)
        level = self.shape.older_level
        servers.wait_for(f"the feature level is {level}", RAISED_LIMIT_S, lambda: self.level() == level, self.alive)

    def form(self):
        """Shards in the order of the ports, then their replicas."""
        count, each = self.shape.shards, -(-16384 // self.shape.shards)
        for number, port in enumerate(self.data):
            shard = ["--new-shard"] if number < count else ["--shard", str(number % count + 1)]
            self.must("join", f"127.0.0.1:{port}", *shard)
        for number in range(count):
            self.must("add-slots", str(number + 1), f"{number * each}-{min((number + 1) * each, 16384) - 1}")

    def must(self, *words):
        if self.verb(*words) is None:
            raise Trouble(f"`capstan {' '.join(words)}` failed")

    def words(self, port, folder):
        """The command line of a process, without its binary."""
        common = ["--port", port, "--bind", self.host(port), "--dir", folder, "--secret-file", self.folder / "secret"]
        if port in self.meta:
            peers = ",".join(f"{at + 1}@127.0.0.1:{other}" for at, other in enumerate(self.meta))
            return ["meta", "--id", self.meta.index(port) + 1, "--peers", peers, *common]
        return ["node", "--meta", ",".join(f"127.0.0.1:{other}" for other in self.meta), *common]

    def spawn(self, port, binary, folder=None):
        words = [binary, *self.words(port, folder or self.folder / str(port))]
        with open(self.logs / f"{port}.log", "ab") as log:
            process = subprocess.Popen(
                list(map(str, words)), stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        if folder is None:
            self.processes[port] = process
        return process

    def alive(self):
        for port, process in self.processes.items():
            if process.poll() is not None:
                log = (self.logs / f"{port}.log").read_text(errors="replace")
                raise Trouble(f"the process of port {port} ended with {process.returncode}:\n{log[-3000:]}")

    def stop(self):
        # By SIGINT, and all at once: none hands over to another that is leaving too.
        for process in self.processes.values():
            if process.poll() is None:
                process.send_signal(signal.SIGINT)
        for port, process in self.processes.items():
            servers.end(process, f"the process of port {port}")

    def restart(self, port, how, limit_s, moment):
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
            self.hold_level(self.shape.older_level, f"{self.data[-1]} is of the older release")
            if self.shape.older_level < WITNESS_LEVEL:
                self.hold_old_leases()
        else:
            newer_level = self.newer_level()
            servers.wait_for("the newer formats are used", RAISED_LIMIT_S, lambda: self.level() == newer_level, self.alive)
            if newer_level > self.shape.older_level:
                self.turn_away()
            self.await_witnesses()
            self.survive_outage()

    def replace(self, port, binary, how="TERM"):
        """Ends the process of a port, and starts `binary` in its place."""
        servers.tell(self.processes[port].pid, how)
        self.processes[port].wait(self.shape.limit)
        self.spawn(port, binary)

    def primaries(self):
        """Returns the rows of `capstan nodes` for the primaries."""
        return [node for node in self.verb("nodes") or [] if node["role"] == "primary"]

    def lease_ms(self, port):
        return int(resp.ask(port, "CONFIG", "GET", "cluster-node-timeout")[1])

    def witnesses(self, port):
        """Returns the number of witnesses of a node's shard, or -1 if it has no witness set. An older release has no such field."""
        return int(resp.fields(port, "INFO", "cluster").get("capstan_witnesses", -1))

    def hold_old_leases(self):
        """Checks that no node uses witnesses or a shorter lease, which the older release would not wait for."""
        for port in self.data:
            found = self.witnesses(port), self.lease_ms(port)
            if found != (-1, OLD_LEASE_MS):
                raise Trouble(f"{port} has {found[0]} witnesses and a lease of {found[1]} ms below feature level {WITNESS_LEVEL}")

    def await_witnesses(self):
        """Waits until every primary has its replicas as witnesses, and a grant of the new default length."""

        def is_upgraded(node):
            port = port_of(node)
            counted_ms = self.lease_ms(port) * CLOCK_MARGIN
            return self.witnesses(port) == self.shape.replicas and 0 < node["lease_left_ms"] <= counted_ms < OLD_LEASE_MS

        def all_are_upgraded():
            return sum(map(is_upgraded, self.primaries())) == self.shape.shards

        servers.wait_for("every primary has witnesses and the new lease", RAISED_LIMIT_S, all_are_upgraded, self.alive)

    def survive_outage(self):
        """Kills all meta servers, and starts them again after `OUTAGE_S`. The primaries must serve on, and stay."""
        primaries = sorted(map(port_of, self.primaries()))
        for port in self.meta:
            self.processes[port].kill()
            self.processes[port].wait()
        time.sleep(OUTAGE_S)
        sources = [resp.fields(port, "INFO", "cluster").get("capstan_lease_source") for port in primaries]
        for port in self.meta:
            self.spawn(port, self.binary)
        if sources != ["promises"] * self.shape.shards:
            raise Trouble(f"without the meta group, the primaries' lease sources are {sources}")
        servers.wait_for("the cluster is whole after the outage", self.shape.limit, lambda: not self.unwell(), self.alive)
        if sorted(map(port_of, self.primaries())) != primaries:
            raise Trouble("the outage of the meta group caused a failover")

    def check_old_grant_is_awaited(self):
        """Upgrades a cluster of one shard. As the level rises, the meta leader dies and the primary hangs with a grant of the old
        length. The next leader must wait for that grant, although the lease is now shorter (rule `delay-shorter-lease`)."""
        *most, last = [*self.meta, *self.data]
        for port in most:
            lives = self.lives()
            self.replace(port, self.binary)
            self.await_whole(port, lives, self.shape.limit)
        self.replace(last, self.binary)
        # The latest time until which each primary is known to have had a grant.
        granted = {}

        def has_witnesses():
            asked = time.monotonic()
            for node in self.primaries():
                granted[port_of(node)] = max(granted.get(port_of(node), 0), asked + node["lease_left_ms"] / 1000)
                if self.witnesses(port_of(node)) > 0:
                    return port_of(node)
            return None

        primary = servers.wait_for("the primary has witnesses", RAISED_LIMIT_S, has_witnesses, self.alive)
        leader = next(port for port, part in self.parts().items() if part == "meta leader")
        worker = int(resp.fields(primary, "INFO", "server")["process_id"])
        servers.tell(worker, "STOP")
        try:
            self.replace(leader, self.binary, "KILL")
            others = [port for port in self.data if port != primary]
            servers.wait_for("a replica is promoted", self.shape.limit, lambda: any(map(is_primary, others)), self.alive)
            early_s = granted[primary] - time.monotonic()
        finally:
            servers.tell(worker, "CONT")
        if early_s > 0:
            raise Trouble(f"a replica was promoted {early_s:.2f} s before the old primary's grant expired")

    def newer_level(self) -> int:
        """Returns the highest feature level that the newer release supports."""
        version = subprocess.run([self.binary, "--version"], capture_output=True, text=True, check=True).stdout
        return int(re.findall(r"feature level (\d+)", version)[0])

    def level(self):
        status = self.verb("status")
        return status["feature_level"]["level"] if status else 0

    def hold_level(self, level, why):
        found = self.level()
        if found != level:
            raise Trouble(f"the feature level is {found}, though {why}")

    def turn_away(self):
        """A process of the older release has come too late, and must say why."""
        port = servers.free_base([0, 10_000])
        process = self.spawn(port, self.older, self.folder / "late")
        try:
            code = process.wait(REFUSED_LIMIT_S)
        except subprocess.TimeoutExpired as late:
            servers.end(process, "the older release")
            raise Timeout("a node of the older release was not turned away") from late
        log = (self.logs / f"{port}.log").read_text(errors="replace")
        if code == 0 or "start a newer capstan" not in log:
            raise Trouble(f"a node of the older release ended with {code} and no reason:\n{log[-2000:]}")
