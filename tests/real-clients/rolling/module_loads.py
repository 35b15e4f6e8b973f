"""The JSON and filter clients of redis-py, go-redis and node-redis, which work while slots move and primaries fail over.

Each library's folder has a program named `modules`, which is called with HOST:PORT and RECORD. It has one cluster client with the
library's defaults, and KEYS documents, Bloom filters and cuckoo filters. Each round appends its number to every document, adds it
to every filter, and checks that the earlier numbers are still there. The program says `ready VERSION` after its first round. When
its standard input closes, it does one more whole round, writes the number of rounds to RECORD, and ends with 0. Any error ends it
with another code.

No process may exit while the programs run: a client would repeat an append whose reply it has lost.
"""

import contextlib
import pathlib
from collections.abc import Iterator

import loads
from launcher.harness import Tally, fresh, need, quietly, say

HERE = pathlib.Path(__file__).resolve().parent
Commands = dict[str, list[str | pathlib.Path]]


def install(work: pathlib.Path) -> Commands:
    """Installs the programs below `work`, with the versions of the other checks, and returns the command of each."""
    need("node", "npm", "go")
    python = loads.install_redis_py(HERE, work)[:-1]
    go, manifest = work / "go-redis-modules", HERE.parent / "go-redis"
    fresh(go, manifest / "go.mod", manifest / "go.sum", manifest / "modules/main.go")
    quietly(["go", "build", "-o", "load", "."], work / "go-redis-modules.log", cwd=go)
    node, manifest = work / "node-redis-modules", HERE.parent / "node-redis"
    fresh(node, manifest / "package.json", manifest / "package-lock.json", manifest / "modules.mjs")
    quietly(["npm", "ci", "--no-audit", "--no-fund"], work / "node-redis-modules.log", cwd=node)
    return {
        "redis-py-modules": [*python, HERE.parent / "redis-py/modules.py"],
        "go-redis-modules": [go / "load"],
        "node-redis-modules": ["node", node / "modules.mjs"],
    }


@contextlib.contextmanager
def working(commands: Commands, address: str, out: pathlib.Path, tally: Tally) -> Iterator[None]:
    """Runs the programs during the block, and counts a check for each. Their logs are kept in `out`."""
    with contextlib.ExitStack() as stack:
        running = []
        for name, command in commands.items():
            running.append(loads.Load(name, [*command, address], out))
            stack.callback(running[-1].kill)
        for load in running:
            load.await_ready()
        yield
        for load in running:
            load.close()
        for load in running:
            why = load.await_end()
            tally.hold(f"{load.name} sees no error and loses no write", why is None, why or "")
            if why is None:
                say(f"  {load.name} {load.version}: {load.record.read_text()} rounds")
