"""BullMQ's jobs and RedisVL's index survive a switchover from three shards to two, and back.

The programs are started anew for each visit of the cluster that is the source. Their line of input is the number of earlier visits.
They check everything that those visits have left, and then add to it.
"""

import json
import pathlib
import subprocess
from collections.abc import Callable

from deployments import LIMIT_S, Cluster
from launcher import resp
from launcher.harness import capstan_binary
from launcher.servers import Trouble
from programs import Application, Program, install

VISITORS = [
    Application("bullmq", "node", ["node", "bullmq-visit.mjs"]),
    Application("redisvl", "python", ["venv/bin/python", "redisvl_visit.py"]),
]


def visit(source: Cluster, earlier: int, work: pathlib.Path) -> None:
    for application in VISITORS:
        program = Program(application, source.mode, source.port, work, source.logs)
        try:
            program.round(str(earlier), f"after {earlier} visits")
        finally:
            program.stop()
        if program.failure:
            raise Trouble(f"{program.name}: {program.failure}\n{program.log.read_text(errors='replace')[-3000:]}")


def compare(source: Cluster, standby: Cluster) -> None:
    """Raises unless both clusters have the same keys and indexes, and have some."""
    addresses = [cluster.address(cluster.port) for cluster in (source, standby)]
    command = [source.binary, "compare", *addresses, "--indexes", "--recheck", "30s", "--json"]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=2 * LIMIT_S)
    report = json.loads(done.stdout) if done.returncode == 0 else None
    if not report or not report["source_keys"] or not report["indexes"]["source_indexes"]:
        raise Trouble(f"`capstan compare` ended with {done.returncode}: {done.stdout}{done.stderr}")


def there_and_back(east: Cluster, west: Cluster, work: pathlib.Path, say: Callable[[str], None]) -> None:
    # The standby gets the first visit's data in its first copy, and the second visit's from the log.
    visit(east, 0, work)
    west.order("standby", "follow", east.address(east.port), "--yes")
    visit(east, 1, work)
    for earlier, (source, standby) in enumerate([(west, east), (east, west)], 2):
        source.order("standby", "switchover", "--yes")
        compare(source, standby)
        visit(source, earlier, work)
        compare(source, standby)
        say(f"the jobs and the index have survived a switchover from {standby.shape.shards} shards to {source.shape.shards}")


def main(work: pathlib.Path, logs: pathlib.Path, say: Callable[[str], None]) -> int:
    clusters: list[Cluster] = []
    try:
        for application in VISITORS:
            if problem := install(application.language, work):
                raise Trouble(problem)
        for name, shards in [("east", 3), ("west", 2)]:
            (logs / name).mkdir()
            clusters.append(Cluster(capstan_binary(), logs / name, shards))
            clusters[-1].start()
        there_and_back(clusters[0], clusters[1], work, say)
    except (Trouble, OSError, resp.Failure, subprocess.TimeoutExpired) as error:
        print(f"FAIL: switchover: {error}\nlogs: {logs}\n0 passed, 1 failed, 0 skipped")
        return 1
    finally:
        for cluster in clusters:
            cluster.stop()
    print("1 passed, 0 failed, 0 skipped")
    return 0
