"""The loop of the Python writers. ../writers.py describes their arguments and their record."""

import select
import sys
import time
from collections.abc import Callable


def addresses() -> list[tuple[str, int]]:
    return [(host, int(port)) for host, port in (address.split(":") for address in sys.argv[1].split(","))]


def run(version: str, write: Callable[[str, str], object]) -> None:
    """Calls `write` with a new key and its value, again and again until standard input closes."""
    name, pause_ms, path = sys.argv[2:]
    print(f"ready {version}", flush=True)
    number = 0
    with open(path, "w", encoding="utf-8", buffering=1) as record:
        while not select.select([sys.stdin], [], [], int(pause_ms) / 1000)[0]:
            number += 1
            key, started, status, reply = f"{name}:{number}", time.time_ns() // 1000, "ok", ""
            try:
                write(key, str(number))
            except Exception as error:
                status, reply = "error", " ".join(f"{type(error).__name__}: {error}".split())
            record.write(f"set\t{key}\t{number}\t{started}\t{started}\t{time.time_ns() // 1000}\t{status}\t{reply}\n")
