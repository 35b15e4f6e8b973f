"""The running client programs, and what their records say.

A writer is called with `HOST:PORT,... NAME PAUSE_MS RECORD`. It prints `ready VERSION`, and then sets the key NAME:N to N
for N = 1, 2, ..., with a pause between two writes, until its standard input closes. No key is written twice, so a later
write or a retry cannot hide a loss. Each write is at once a line of RECORD, in the format of ../rolling/loads.py.

The writer of a queue enqueues a job instead. A worker runs the job, which appends the key, the value and the time to the
file that WORKER_RECORD names. A job is lost if it was acknowledged and does not get there.
"""

import contextlib
import os
import pathlib
import signal
import subprocess

import ledger
import resp
import servers
from installation import Command
from loads import Load

WRITE_PAUSE_MS = 20
JOB_PAUSE_MS = 50
# How long a job may take to run after a newer job has run.
STRAGGLER_LIMIT_S = 5


def complete_lines(path: pathlib.Path) -> list[str]:
    """Returns the lines of a file that may be missing, or in the middle of a write."""
    return path.read_text(encoding="utf-8").split("\n")[:-1] if path.exists() else []


class Writer(Load):
    def __init__(self, name: str, command: Command, addresses: str, out: pathlib.Path, pause_ms: int = WRITE_PAUSE_MS) -> None:
        super().__init__(name, [*command, addresses, name, pause_ms], out)

    def operations(self) -> list[ledger.Operation]:
        return ledger.read(complete_lines(self.record))

    def acknowledged(self) -> list[ledger.Operation]:
        return [operation for operation in self.operations() if operation.status == "ok"]

    def works_since(self, moment_us: int) -> bool:
        """Returns whether a write that started after `moment_us` has succeeded."""
        return any(operation.started > moment_us for operation in self.acknowledged())

    def progress(self) -> dict[str, list[int]]:
        """Returns the times of the successes, in microseconds, for each row that the client has in the report."""
        return {self.name: [operation.ended for operation in self.acknowledged()]}

    def stored(self, keys: list[str], primary: int) -> dict[str, str]:
        """Returns the values of those `keys` that exist."""
        values = resp.ask(primary, "MGET", *keys) if keys else []
        return {key: value.decode() for key, value in zip(keys, values, strict=True) if value is not None}

    def judge(self, primary: int) -> ledger.Verdict:
        """Compares all acknowledged writes so far with the data of the node on the port `primary`."""
        operations = self.acknowledged()
        return ledger.judge(operations, self.stored([operation.key for operation in operations], primary).get)


class Queue(Writer):
    """A producer of jobs and their worker."""

    def __init__(self, name: str, command: Command, addresses: str, out: pathlib.Path) -> None:
        self.worker_record = out / f"{name}-worker.tsv"
        worker = ["sidekiq", "-r", command[-1]] if name == "sidekiq" else [*command, addresses]
        environment = {**os.environ, "WORKER_RECORD": str(self.worker_record), "SENTINELS": addresses}
        with open(out / f"{name}-worker.log", "wb") as log:
            self.worker = subprocess.Popen(
                worker, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        super().__init__(name, command, addresses, out, JOB_PAUSE_MS)

    def jobs_run(self) -> list[list[str]]:
        return [line.split("\t") for line in complete_lines(self.worker_record)]

    def works_since(self, moment_us: int) -> bool:
        """Returns whether a job that was enqueued after `moment_us` has run."""
        run = {key for key, _, _ in self.jobs_run()}
        return any(operation.started > moment_us and operation.key in run for operation in self.acknowledged())

    def progress(self) -> dict[str, list[int]]:
        return {**super().progress(), f"{self.name} worker": sorted(int(time_us) for _, _, time_us in self.jobs_run())}

    def stored(self, keys: list[str], primary: int) -> dict[str, str]:
        def values() -> dict[str, str]:
            return {key: value for key, value, _ in self.jobs_run()}

        with contextlib.suppress(servers.Timeout):
            servers.wait_for("all jobs have run", STRAGGLER_LIMIT_S, lambda: values().keys() >= set(keys))
        return values()

    def kill(self) -> None:
        super().kill()
        # Celery's worker has children. Its process id stays reserved until the wait.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.worker.pid, signal.SIGKILL)
        self.worker.wait()


def start(name: str, command: Command, addresses: str, out: pathlib.Path) -> Writer:
    return (Queue if name in ("celery", "sidekiq") else Writer)(name, command, addresses, out)
