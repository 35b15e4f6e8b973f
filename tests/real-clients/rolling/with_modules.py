"""The upgrade of upgrade.py from a release that has JSON, filters, sketches, vector sets and search.

After each restart of a data node, that node must restore its stored graph, the data of module_data.py must be
complete, and the node and a primary of each release must answer searches.
Primaries of both releases drop an index while they serve side by side.
"""

import argparse
import pathlib
from collections.abc import Callable

from launcher.capstan import port_of
from launcher.servers import Trouble
from module_data import ModuleData, check_drop_with_documents, connect
from upgrade import Upgrade


class WithModules(Upgrade):
    def __init__(self, binary: str, folder: pathlib.Path, options: argparse.Namespace) -> None:
        super().__init__(binary, folder, options)
        self.contents = ModuleData(options.shards)
        self.has_dropped_while_mixed = False

    def start(self) -> None:
        super().start()
        with connect(self.data[0]) as client:
            self.contents.create(client)
        self.wait_for("every node has stored its graph", self.limit_s, lambda: all(map(self.has_graph, self.data)))
        self.check_contents(self.data[0])

    def has_graph(self, port: int) -> bool:
        return any((self.folder / str(port)).glob("vector-graphs/*-0.graph"))

    def count_restored_graphs(self, port: int) -> int:
        return self.log(port).count("vector graph restored")

    def restart(self, port: int, how: str, limit_s: float, moment: Callable[[str], None]) -> None:
        restored = self.count_restored_graphs(port)
        super().restart(port, how, limit_s, moment)
        if port in self.meta:
            return
        self.wait_for(f"{port} has restored its graph", limit_s, lambda: self.count_restored_graphs(port) > restored)
        primaries = self.one_primary_per_release()
        is_mixed = len(primaries) > 1
        if is_mixed or not self.plan:
            for primary in primaries:
                with connect(primary) as client:
                    check_drop_with_documents(client)
        self.has_dropped_while_mixed |= is_mixed
        with connect(port) as client:
            self.contents.write_round(client)
        self.check_contents(port, *primaries)
        if not self.plan:
            self.must("verify")
            if self.shape.shards > 1 and not self.has_dropped_while_mixed:
                raise Trouble("primaries of both releases never served side by side, so FT.DROPINDEX DD was not checked")

    def check_contents(self, port: int, *others: int) -> None:
        with connect(port) as client:
            self.contents.check_values(client)
        for coordinator in {port, *others}:
            with connect(coordinator) as client:
                self.contents.check_searches(client)

    def one_primary_per_release(self) -> list[int]:
        by_binary = {self.binaries[port]: port for port in map(port_of, self.primaries())}
        return list(by_binary.values())
