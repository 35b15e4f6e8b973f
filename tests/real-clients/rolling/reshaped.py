"""A cluster on three machines whose operator does everything to it that is planned: it grows from three shards to five, a
machine is drained, it shrinks to two, and every process is upgraded. Only the operator's verbs are used.

The machines are three loopback addresses. Clients are started with the addresses of the first six nodes, and four of those
are removed: what a node says after it was removed is part of what is tried. The upgrade puts another file in the place of
the program, and the kernel is asked afterwards which file each process runs; that the releases differ is upgrade.py's matter.
"""

import os
import pathlib
import shutil
import time

from launcher.capstan import ByHand, Shape
from launcher.servers import Trouble
from module_data import MODULES_LEVEL

MACHINES = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
# For one verb; a rolling restart takes longest.
STEP_LIMIT_S = 120
# Removed nodes run on for so long, as they do until their operator gets round to them.
REMOVED_S = 3


class Reshaped(ByHand):
    def __init__(self, binary, folder, shape):
        super().__init__(str(folder / "capstan"), folder, Shape(5, 1, shape.meta))
        self.release, self.spare = binary, self.data[6:]

    def host(self, port):
        return MACHINES[0 if port in self.meta else (port - self.base) % len(MACHINES)]

    def install(self):
        """By renaming, as a package does it."""
        os.rename(shutil.copy(self.release, self.logs / "next"), self.binary)

    def start(self):
        self.install()
        self.start_all(self.binary)
        self.data = self.data[:6]
        self.must("create", "--replicas", "1", *map(self.address, self.data))
        self.wait_for("JSON and filters can be stored", 60, lambda: self.level() >= MODULES_LEVEL)

    def must(self, *words):
        """What the verbs print is kept beside the logs."""
        with open(self.logs / "operator.log", "a", encoding="utf-8") as log:
            print("$ capstan", *words, file=log)
            log.write(self.run(*words, "--yes", limit_s=STEP_LIMIT_S))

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
            self.end(port, "TERM")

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
