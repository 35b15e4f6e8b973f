"""What the harnesses of real clients share: the binary under test, the count of checks, and the logs of a failed run."""

import os
import pathlib
import shutil
import sys
import time
import unittest

from servers import Trouble

TOP = pathlib.Path(__file__).resolve().parents[3]
TARGET = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", TOP / "target")).absolute()


class Tally:
    """Counts passed and failed checks, and prints each failure when it happens."""

    def __init__(self) -> None:
        self.passed = self.failed = 0

    def hold(self, what: str, well: bool, why: str = "") -> None:
        self.passed += well
        self.failed += not well
        if not well:
            say(f"FAIL: {what}{': ' if why else ''}{why}")

    def run_unit_tests(self, folder: pathlib.Path) -> None:
        suite = unittest.defaultTestLoader.discover(str(folder))
        result = unittest.TextTestRunner(stream=sys.stdout, verbosity=0).run(suite)
        self.passed += result.testsRun - len(result.failures) - len(result.errors)
        self.failed += len(result.failures) + len(result.errors)


def say(line: str) -> None:
    print(line, flush=True)


def now_us() -> int:
    return time.time_ns() // 1000


def capstan_binary() -> str:
    if "CAPSTAN_BIN" in os.environ:
        return os.environ["CAPSTAN_BIN"]
    for profile in ("release", "optimised", "debug"):
        if (path := TARGET / profile / "capstan").exists():
            return str(path)
    raise Trouble("no capstan binary: cargo build, or name it in CAPSTAN_BIN")


def keep_logs(folder: pathlib.Path, out: pathlib.Path) -> None:
    """Copies the logs of the servers below `folder` to `out`."""
    for log in [*folder.glob("*.log"), *folder.glob("cluster/logs/*"), *folder.glob("cluster/*/log")]:
        name = f"{log.parent.name}.log" if log.name == "log" else log.name
        shutil.copy(log, out / f"server-{name}")
