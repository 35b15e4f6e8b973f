"""What the suites share beside servers: the binary under test, installing clients, the count of checks, and the logs of a run."""

import functools
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import time
import unittest
from collections.abc import Callable, Sequence
from typing import Any

from .resp import Failure
from .servers import Trouble

TOP = pathlib.Path(__file__).resolve().parents[2]
TARGET = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", TOP / "target")).absolute()
PYTHON_ENV = TOP / "tests/python-env"
# `.ci/setup` puts the tools of a language there if the system's are too old.
os.environ["PATH"] = f"{TARGET}/newer/bin:{os.environ['PATH']}"


class Tally:
    """Counts passed and failed checks, and prints each failure when it happens."""

    def __init__(self) -> None:
        self.passed = self.failed = self.skipped = 0

    def hold(self, what: str, well: bool, why: str = "") -> None:
        self.passed += well
        self.failed += not well
        if not well:
            say(f"FAIL: {what}{': ' if why else ''}{why}")

    def run_unit_tests(self, folder: pathlib.Path) -> None:
        suite = unittest.TestLoader().discover(str(folder))
        result = unittest.TextTestRunner(stream=sys.stdout, verbosity=0).run(suite)
        self.passed += result.testsRun - len(result.failures) - len(result.errors)
        self.failed += len(result.failures) + len(result.errors)


def run(checks: Callable[[Tally], None]) -> int:
    """Runs a suite, prints its last line and returns its exit code."""
    # A run that is cut off also stops what it started.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    tally = Tally()
    try:
        checks(tally)
    except (Trouble, OSError, Failure) as error:
        tally.hold("the run", False, str(error))
    say(f"{tally.passed} passed, {tally.failed} failed, {tally.skipped} skipped")
    return 1 if tally.failed or tally.skipped else 0


def say(line: str) -> None:
    print(line, flush=True)


def now_us() -> int:
    return time.time_ns() // 1000


@functools.cache
def capstan_binary() -> str:
    """Returns the binary that CAPSTAN_BIN names, or else builds the optimised one."""
    if named := os.environ.get("CAPSTAN_BIN"):
        if found := shutil.which(named):
            return os.path.abspath(found)
        raise Trouble(f"CAPSTAN_BIN is {named}, which is not a program")
    built = subprocess.run([TOP / "tests/build-binaries", "optimised"], stdout=subprocess.PIPE, text=True)
    if built.returncode != 0:
        raise Trouble("capstan cannot be built. To test another binary, name it in CAPSTAN_BIN")
    return f"{built.stdout.strip()}/capstan"


def keep_logs(folder: pathlib.Path, out: pathlib.Path) -> None:
    """Copies the logs of the servers below `folder` to `out`."""
    for log in [*folder.glob("*.log"), *folder.glob("cluster/logs/*")]:
        shutil.copy(log, out / f"server-{log.name}")


def need(*tools: str) -> None:
    missing = [tool for tool in tools if shutil.which(tool) is None]
    if missing:
        raise Trouble(f"{', '.join(missing)} is missing")


def quietly(command: Sequence[str | pathlib.Path], log: pathlib.Path, **more: Any) -> None:
    """Runs a command with its output in `log`, and raises with that output if it fails."""
    with open(log, "wb") as out:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=out, stderr=subprocess.STDOUT, **more)
    if done.returncode != 0:
        raise Trouble(f"`{' '.join(map(str, command))}` failed: {log.read_text(errors='replace')[-2000:]}")


def fresh(work: pathlib.Path, *sources: pathlib.Path) -> None:
    """Makes `work` a new directory that holds copies of these files."""
    shutil.rmtree(work, ignore_errors=True)
    work.mkdir(parents=True)
    for source in sources:
        shutil.copy(source, work)
