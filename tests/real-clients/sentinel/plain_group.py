"""A plain group of `capstan dev`, at its default settings except for `write-safety`."""

import pathlib
import subprocess
import types

import resp
import servers
from capstan import META_PORTS, PEER_PORTS, Capstan
from group import LIMIT_S, Group
from servers import Trouble

NODES = META_SERVERS = 3
# The distances from the client ports to the other ports of the nodes.
SENTINEL_PORTS = 25
METRICS_PORTS = 100


class PlainGroup(Capstan, Group):
    def __init__(self, binary: str, folder: pathlib.Path, write_safety: str) -> None:
        super().__init__(binary, folder, types.SimpleNamespace(shards=1, replicas=NODES - 1, meta=META_SERVERS))
        self.write_safety = write_safety
        starts = [0, SENTINEL_PORTS, META_PORTS, METRICS_PORTS, METRICS_PORTS + META_PORTS, PEER_PORTS]
        self.base = servers.free_base([start + index for start in starts for index in range(NODES)])
        self.data, self.sentinels, self.meta, self.metrics = ([self.base + start + index for index in range(NODES)] for start in starts[:4])

    def start(self) -> None:
        flags = ["--plain", "--port", self.base, "--dir", self.folder, "--metrics-port", self.metrics[0], "--console-port", 0]
        with open(self.output, "wb") as log:
            self.process = subprocess.Popen(
                [self.binary, "dev", *map(str, flags)], stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        servers.wait_for("`capstan dev` is ready", LIMIT_S, lambda: "sentinels: " in self.output.read_text(), self.alive)
        if self.write_safety == "strict" and self.verb("settings", "set", "write-safety", "strict") is None:
            raise Trouble("`capstan settings set write-safety strict` failed")

    def is_healthy(self) -> bool:
        self.alive()
        return self.replicates() and not self.unwell()

    def unwell_to_clients(self, _nodes: object) -> list[str]:
        modes = {port: resp.ask(port, "CONFIG", "GET", "write-safety")[1].decode() for port in self.data}
        return [f"{port} has write-safety {mode}" for port, mode in modes.items() if mode != self.write_safety]

    def processes(self, port: int) -> list[int]:
        """Returns the supervisor and the worker."""
        worker = self.pids()[port]
        parent = pathlib.Path(f"/proc/{worker}/stat").read_text().rpartition(")")[2].split()[1]
        if int(parent) in (1, self.process.pid):
            raise Trouble(f"process {worker} of node {port} has no supervisor")
        return [int(parent), worker]

    def revive(self, port: int) -> None:
        """Does nothing: the node is restarted without help."""
