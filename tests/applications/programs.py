"""The test programs: how they are installed and driven.

A program is started as `PROGRAM standalone|cluster PORT`, and keeps its connections and workers until its input ends. For each
line of input it does one round of work, checks the outcome and prints `done`. A failed check ends it. The line is `calm` if the
topology stays as it is during the round, and `changing` if it may not.

gateway/run starts its programs as `PROGRAM gateway URL`. They then neither retry nor reconnect, as far as their libraries allow,
and any error ends them. The line `alone` allows a program to empty its database.
"""

import contextlib
import dataclasses
import os
import pathlib
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from launcher.harness import PYTHON_ENV

HERE = pathlib.Path(__file__).resolve().parent
ROUND_LIMIT_S = 90
INSTALL_LIMIT_S = 400
# Keeps the quick programs from taking the processor from the servers.
PAUSE_BETWEEN_ROUNDS_S = 0.05
STARTED = time.monotonic()


@dataclasses.dataclass(frozen=True)
class Application:
    """Its name is part of every key and shard channel that it uses in a cluster."""

    name: str
    language: str
    command: list[str]
    supports_clusters: bool = True


APPLICATIONS = [
    Application("rq", "python", ["venv/bin/python", "rq_jobs.py"], supports_clusters=False),
    Application("asynq", "go", ["./asynq"]),
    Application("bullmq", "node", ["node", "bullmq.mjs"]),
    Application("redlock", "node", ["node", "redlock.mjs"]),
    Application("rate-limiter", "node", ["node", "rate-limiter.mjs"]),
    Application("socket.io", "node", ["node", "socket.io.mjs"]),
    Application("cache", "python", ["venv/bin/python", "cache.py"]),
    Application("redisvl", "python", ["venv/bin/python", "redisvl_search.py"]),
    Application("langgraph", "python", ["venv/bin/python", "langgraph_memory.py"]),
    Application("redis-om", "python", ["venv/bin/python", "om_models.py"], supports_clusters=False),
    Application("redis-om-node", "node", ["node", "redis-om.mjs"]),
    Application("langchain", "node", ["node", "langchain.mjs"]),
]

# For each language: the file that pins its packages, the commands that install them, and those that run every time.
TOOLCHAINS = {
    "python": ("requirements.txt", [], [[str(PYTHON_ENV), "venv", "--no-compile", "--no-deps", "-r", "requirements.txt"]]),
    "node": ("package-lock.json", [["npm", "ci", "--no-audit", "--no-fund", "--ignore-scripts", "--prefer-offline"]], []),
    "go": ("go.sum", [], [["go", "build", "-buildvcs=false", "-o", "asynq", "."]]),
}


def install(language: str, work: pathlib.Path) -> str | None:
    """Copies the programs below `work` and installs their packages, unless the same are there. Returns what went wrong."""
    folder = work / language
    shutil.copytree(HERE / language, folder, dirs_exist_ok=True)
    if language == "ruby":
        return None  # The gems are Debian's.
    lock, installs, builds = TOOLCHAINS[language]
    pins, installed = (folder / lock).read_text(), folder / "installed"
    is_installed = installed.exists() and installed.read_text() == pins
    installed.unlink(missing_ok=True)
    for command in builds if is_installed else installs + builds:
        try:
            done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=INSTALL_LIMIT_S)
        except (OSError, subprocess.TimeoutExpired) as error:
            return f"`{' '.join(command)}` failed: {error}"
        if done.returncode != 0:
            return f"`{' '.join(command)}` failed:\n{done.stdout[-2000:]}{done.stderr[-2000:]}"
    installed.write_text(pins)
    return None


class Program:
    """One application against one server or cluster. After its first failure it does nothing more."""

    def __init__(self, application: Application, mode: str, address: int | str, work: pathlib.Path, logs: pathlib.Path) -> None:
        self.name, self.mode = application.name, mode
        self.log = logs / f"{self.name}-{mode}.log"
        self.rounds = 0
        self.failure: str | None = None
        with open(self.log, "wb") as log:
            self.process = subprocess.Popen(
                [*application.command, mode, str(address)],
                cwd=work / application.language,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                bufsize=0,
                start_new_session=True,
            )

    def fail(self, why: str) -> None:
        self.failure = self.failure or why
        self.kill()

    def round(self, kind: str, when: str) -> None:
        if self.failure:
            return
        assert self.process.stdin and self.process.stdout
        deadline = threading.Timer(ROUND_LIMIT_S, self.fail, [f"a round {when} did not end within {ROUND_LIMIT_S} s"])
        deadline.start()
        with contextlib.suppress(BrokenPipeError):
            self.process.stdin.write(f"{kind}\n".encode())
        answer = self.process.stdout.readline()
        deadline.cancel()
        if answer == b"done\n":
            self.rounds += 1
        else:
            self.fail(f"a round failed {when}")

    def kill(self) -> None:
        """Ends the program and its children. Its process id stays reserved until `stop`."""
        if self.process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)

    def stop(self) -> None:
        self.kill()
        self.process.wait()


def say(line: str) -> None:
    print(f"{time.monotonic() - STARTED:5.1f} s  {line}\n", end="", flush=True)


@contextlib.contextmanager
def working(programs: list[Program], work: Callable[[Program], None]) -> Iterator[None]:
    """Runs `work` for all programs at once, and waits for them at the end of the block."""
    with ThreadPoolExecutor(len(programs) or 1) as pool:
        results = pool.map(work, programs)
        yield
        list(results)


def calm_round(programs: list[Program], when: str) -> None:
    with working(programs, lambda program: program.round("calm", when)):
        pass


@contextlib.contextmanager
def under_load(programs: list[Program], when: str) -> Iterator[None]:
    """Has the programs do round after round during the block."""
    ended = threading.Event()

    def work(program: Program) -> None:
        while not ended.is_set():
            program.round("changing", when)
            ended.wait(PAUSE_BETWEEN_ROUNDS_S)

    with working(programs, work):
        try:
            yield
        finally:
            ended.set()


def report(programs: list[Program]) -> int:
    """Prints the outcome of each program, and returns how many passed."""
    for program in programs:
        if program.failure:
            log = "".join(f"    {line}\n" for line in program.log.read_text(errors="replace").splitlines()[-25:])
            print(f"FAIL: {program.name}, {program.mode}: {program.failure}\n{log}", end="", flush=True)
        else:
            say(f"{program.mode}: {program.name} passed {program.rounds} rounds")
    return sum(not program.failure for program in programs)
