"""A cluster on three machines whose operator does everything to it that is planned: it grows from three shards to five, a
machine is drained, it shrinks to two, and every process is upgraded. Only the operator's verbs are used.

The machines are three loopback addresses. Clients are started with the addresses of the first six nodes, and four of those
are removed: what a node says after it was removed is part of what is tried. The upgrade puts another file in the place of
the program, and the kernel is asked afterwards which file each process runs; that the releases differ is by_hand.py's matter.
"""

import copy
import os
import pathlib
import secrets
import shutil
import subprocess
import time

import servers
from by_hand import ByHand
from capstan import Trouble
from module_data import MODULES_LEVEL

MACHINES = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
# For one verb; a rolling restart takes longest.
STEP_LIMIT_S = 120
# Removed nodes run on for so long, as they do until their operator gets round to them.
REMOVED_S = 3


class Reshaped(ByHand):
    title = "capstan, reshaped"

    def __init__(self, binary, folder, shape):
        largest = copy.copy(shape)
        largest.shards, largest.replicas = 5, 1
        super().__init__(folder / "capstan", folder, largest)
        self.release = binary
        self.data, self.spare = self.data[:6], self.data[6:]

    def host(self, port):
        return MACHINES[0 if port in self.meta else (port - self.base) % len(MACHINES)]

    def install(self):
        """By renaming, as a package does it."""
        os.rename(shutil.copy(self.release, self.folder / "next"), self.binary)

    def start(self):
        self.logs.mkdir(parents=True)
        (self.folder / "secret").write_text(secrets.token_hex(32))
        self.install()
        for port in [*self.meta, *self.data, *self.spare]:
            self.spawn(port, self.binary)
        count = len(self.data + self.spare)
        servers.wait_for("all data nodes are registered", 60, lambda: len(self.verb("nodes") or []) == count, self.alive)
        self.must("create", "--replicas", "1", *map(self.address, self.data))
        servers.wait_for("JSON and filters can be stored", 60, lambda: self.level() >= MODULES_LEVEL, self.alive)

    def must(self, *words):
        """What the verbs print is kept beside the logs."""
        more = ["--yes", "--meta", ",".join(map(self.address, self.meta)), "--secret-file", self.folder / "secret"]
        with open(self.logs / "operator.log", "a", encoding="utf-8") as log:
            print("$ capstan", *words, file=log, flush=True)
            try:
                done = subprocess.run([self.binary, *words, *more], stdout=log, stderr=subprocess.PIPE, text=True, timeout=STEP_LIMIT_S)
            except subprocess.TimeoutExpired as late:
                raise Trouble(f"`capstan {words[0]}` did not end within {STEP_LIMIT_S} s") from late
        if done.returncode != 0:
            raise Trouble(f"`capstan {' '.join(words)}` ended with {done.returncode}: {done.stderr}")

    def handovers(self):
        """The first changes, in which slots migrate and primaries fail over, but no process exits."""
        return {"from 3 to 5 shards": self.grow, "a machine is drained": self.drain}

    def replacements(self):
        """The later changes, in which processes exit."""
        return {"from 5 to 2 shards": self.shrink, "all are upgraded": self.upgrade}

    def nodes(self):
        nodes = self.verb("nodes")
        if nodes is None:
            raise Trouble("the meta group does not answer")
        return nodes

    def hold_even(self, shards):
        counts = {}
        for run in self.verb("slots") or []:
            counts[run["shard"]] = counts.get(run["shard"], 0) + run["last"] - run["first"] + 1
        if len(counts) != shards or max(counts.values()) - min(counts.values()) > 1:
            raise Trouble(f"not {shards} even shards: {counts}")

    def grow(self):
        for primary, replica in zip(self.spare[::2], self.spare[1::2]):
            self.must("add-node", self.address(primary), "--new-shard")
            self.must("add-node", self.address(replica))
        self.data += self.spare
        self.must("rebalance")
        self.hold_even(5)

    def drain(self):
        self.must("drain", MACHINES[0])
        if any(node["role"] == "primary" and node["address"].startswith(f"{MACHINES[0]}:") for node in self.nodes()):
            raise Trouble(f"a node of {MACHINES[0]} still leads")
        self.must("drain", MACHINES[0], "--end")

    def shrink(self):
        leaving = [node["address"] for node in self.nodes() if node["shard"] in (1, 2, 4)]
        self.must("remove-node", *leaving)
        self.hold_even(2)
        time.sleep(REMOVED_S)
        for port in [port for port in self.data if self.address(port) in leaving]:
            self.data.remove(port)
            servers.end(self.processes.pop(port), f"the process of port {port}")

    def upgrade(self):
        self.install()
        self.must("rolling-restart")
        self.alive()
        ours = {process.pid for process in self.processes.values()}
        for pid in [*ours, *children(ours)]:
            if not os.path.samefile(f"/proc/{pid}/exe", self.binary):
                raise Trouble(f"process {pid} still runs the old program")


def children(parents):
    """The workers of these supervisors."""
    for stat in pathlib.Path("/proc").glob("[0-9]*/stat"):
        try:
            state, parent = stat.read_text().rsplit(") ", 1)[1].split()[:2]
        except (OSError, IndexError):
            continue
        if int(parent) in parents and state != "Z":
            yield int(stat.parent.name)
