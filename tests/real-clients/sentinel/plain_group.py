"""A plain group of `capstan dev`, at its default settings except for `write-safety`."""

import pathlib

from group import LIMIT_S, Group
from launcher import resp
from launcher.capstan import Dev, Shape
from launcher.servers import Trouble


class PlainGroup(Dev, Group):
    def __init__(self, binary: str, folder: pathlib.Path, write_safety: str) -> None:
        super().__init__(binary, folder, Shape(shards=1, replicas=2, meta=3))
        self.write_safety = write_safety

    def start(self) -> None:
        self.launch("--plain", "--metrics-port", self.metrics[0], "--console-port", 0)
        self.wait_for("`capstan dev` is ready", LIMIT_S, lambda: "sentinels: " in self.log("capstan-dev"))
        if self.write_safety == "strict":
            self.run("settings", "set", "write-safety", "strict")

    def is_healthy(self) -> bool:
        self.alive()
        return self.replicates() and not self.unwell()

    def unwell_to_clients(self, _nodes: object) -> list[str]:
        modes = {port: resp.ask(port, "CONFIG", "GET", "write-safety")[1].decode() for port in self.data}
        return [f"{port} has write-safety {mode}" for port, mode in modes.items() if mode != self.write_safety]

    def pids_of(self, port: int) -> list[int]:
        """Returns the supervisor and the worker."""
        worker = self.pids()[port]
        parent = pathlib.Path(f"/proc/{worker}/stat").read_text().rpartition(")")[2].split()[1]
        if int(parent) in (1, self.processes["capstan-dev"].pid):
            raise Trouble(f"process {worker} of node {port} has no supervisor")
        return [int(parent), worker]

    def revive(self, port: int) -> None:
        """Does nothing: the node is restarted without help."""
