"""A cluster whose processes are started one by one, as an operator does it: three meta servers, six data nodes, each with the
binary of its release. A restart puts another release in its place.

The plan is an upgrade that is tried, taken back, and done: all processes but the last data node get the newer release, get the
older one again, and then every process the newer. As long as one process of the older release is there, the cluster must write
only what that one reads, or the way back would be closed; afterwards it must be at the newer release's level, and must turn the older one
away if that level is higher.
"""

import re
import secrets
import signal
import subprocess

import servers
from capstan import Capstan, Timeout, Trouble

# A process that must not start says so within this.
REFUSED_LIMIT_S = 60
# The leader looks once a second whether everybody reads the next level.
RAISED_LIMIT_S = 60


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
        servers.tell(self.processes[port].pid, how)
        self.processes[port].wait(limit_s)
        self.spawn(port, binary)
        moment("new process")
        self.await_whole(port, lives, limit_s)
        moment("whole")
        if self.plan:
            self.hold_level(self.shape.older_level, f"{self.data[-1]} is of the older release")
        else:
            newer_level = self.newer_level()
            servers.wait_for("the newer formats are used", RAISED_LIMIT_S, lambda: self.level() == newer_level, self.alive)
            if newer_level > self.shape.older_level:
                self.turn_away()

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
