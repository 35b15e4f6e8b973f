"""What all kinds of server share: free ports, waiting for a condition, and child processes with their logs."""

import os
import pathlib
import random
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Sequence

POLL_S = 0.05
READY_LIMIT_S = 60
# A process that was asked to end and does not is killed after this.
STOP_LIMIT_S = 30
# The distance from a client port to Capstan's peer port, and to Redis' cluster bus.
PEER_PORTS = 10_000

# Ports that `free_base` has handed out. Their servers may not listen yet.
reserved: set[int] = set()


class Trouble(Exception):
    """Something that the test needs is missing, or does not work."""


class Timeout(Trouble):
    """A condition did not come true in time."""


def wait_for[T](what: str, limit_s: float, condition: Callable[[], T | None], alive: Callable[[], None] = lambda: None) -> T:
    """Returns the value of the condition once it is true. `alive` raises when waiting has become pointless."""
    end = time.monotonic() + limit_s
    while not (value := condition()):
        alive()
        if time.monotonic() > end:
            raise Timeout(f"not within {limit_s} s: {what}")
        time.sleep(POLL_S)
    return value


def free_base(offsets: Sequence[int] = (0,)) -> int:
    """Reserves the ports at these offsets from a random base, and returns the base. Even peer ports stay below the ephemeral range."""
    for base in random.sample(range(11_000, 22_600, 10), 200):
        ports = {base + offset for offset in offsets}
        if reserved.isdisjoint(ports) and all(map(is_free, ports)):
            reserved.update(ports)
            return base
    raise Trouble("no free ports between 11000 and 22700")


def is_free(port: int) -> bool:
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True


def tell(pid: int, how: str) -> None:
    """Sends a signal, such as `TERM`. Raises if the process is gone, because that is a fault of the run."""
    os.kill(pid, signal.Signals[f"SIG{how}"])


class Servers:
    """Child processes, each known by its port or a name, and with a log in `logs`."""

    stop_signal = signal.SIGTERM

    def __init__(self, logs: pathlib.Path) -> None:
        self.logs = logs
        self.processes: dict[int | str, subprocess.Popen[bytes]] = {}

    def spawn(self, name: int | str, *command: object, cwd: pathlib.Path | None = None) -> None:
        with open(self.logs / f"{name}.log", "ab") as log:
            self.processes[name] = subprocess.Popen(
                list(map(str, command)), cwd=cwd, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )

    def log(self, name: int | str) -> str:
        return (self.logs / f"{name}.log").read_text(errors="replace")

    def alive(self) -> None:
        """Raises if a process has ended by itself."""
        for name, process in self.processes.items():
            if process.poll() is not None:
                raise Trouble(f"server {name} ended with {process.returncode}:\n{self.log(name)[-3000:]}")

    def wait_for[T](self, what: str, limit_s: float, condition: Callable[[], T | None]) -> T:
        return wait_for(what, limit_s, condition, self.alive)

    def end(self, name: int | str, how: str, limit_s: float = STOP_LIMIT_S) -> None:
        """Ends one process with a signal. Raises if it takes longer than `limit_s`."""
        process = self.processes[name]
        process.send_signal(signal.Signals[f"SIG{how}"])
        wait_for(f"server {name} ends", limit_s, lambda: process.poll() is not None)
        del self.processes[name]

    def stop(self) -> None:
        """Ends all processes at once, and kills those that do not end."""
        for process in self.processes.values():
            process.send_signal(self.stop_signal)
        for name, process in self.processes.items():
            try:
                process.wait(STOP_LIMIT_S)
            except subprocess.TimeoutExpired:
                print(f"server {name} does not end: killed", flush=True)
                process.kill()
                process.wait()
