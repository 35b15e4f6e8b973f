"""The running client programs, and what their records say.

A writer is called with `HOST:PORT,... NAME PAUSE_MS RECORD`. It prints `ready VERSION`, and then sets the key NAME:N to N
for N = 1, 2, ..., with a pause between two writes, until its standard input closes. No key is written twice, so a later
write or a retry cannot hide a loss. Each write is at once a line of RECORD, in the format of ../rolling/loads.py.

The writer of a queue enqueues a job instead. Jobs with an even N go to the queue `backlog`, which has no worker, so they
must all be in the store. A worker runs the other jobs, each of which appends its key, its value and the time to the file
that WORKER_RECORD names. The two halves tell a job that the store lost from one that the worker dropped.
"""

import base64
import contextlib
import json
import os
import pathlib
import signal
import subprocess

import ledger
from installation import Command
from launcher import resp, servers
from loads import Load

PAUSE_MS = 20
# How long a job may take to run after a newer job has run.
STRAGGLER_LIMIT_S = 5
# How many jobs a worker may drop in one fault. Celery pops a job with BRPOP, and then notes it as unacknowledged in a separate
# transaction. If the connection breaks between the two, it forgets the job, which no server can prevent.
DROPPED_JOBS_MAX = {"celery worker": 1}


def complete_lines(path: pathlib.Path) -> list[str]:
    """Returns the lines of a file that may be missing, or in the middle of a write."""
    return path.read_text(encoding="utf-8").split("\n")[:-1] if path.exists() else []


class Writer(Load):
    def __init__(self, name: str, command: Command, addresses: str, out: pathlib.Path) -> None:
        super().__init__(name, [*command, addresses, name, PAUSE_MS], out)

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

    def judge(self, primary: int) -> dict[str, ledger.Verdict]:
        """Compares all acknowledged writes so far with the data of the node on the port `primary`, for each row."""
        operations = self.acknowledged()
        keys = [operation.key for operation in operations]
        values = zip(keys, resp.ask(primary, "MGET", *keys), strict=True)
        return {self.name: ledger.judge(operations, {key: value.decode() for key, value in values if value is not None}.get)}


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
        super().__init__(name, command, addresses, out)

    def jobs_run(self) -> list[list[str]]:
        return [line.split("\t") for line in complete_lines(self.worker_record)]

    def works_since(self, moment_us: int) -> bool:
        """Returns whether a job that was enqueued after `moment_us` has run."""
        run = {key for key, _, _ in self.jobs_run()}
        return any(operation.started > moment_us and operation.key in run for operation in self.acknowledged())

    def progress(self) -> dict[str, list[int]]:
        return {**super().progress(), f"{self.name} worker": sorted(int(time_us) for _, _, time_us in self.jobs_run())}

    def backlog(self, primary: int) -> dict[str, str]:
        """Returns the arguments, a key and a value, of the jobs in the queue that has no worker."""
        if self.name == "sidekiq":
            return dict(json.loads(job)["args"] for job in resp.ask(primary, "LRANGE", "queue:backlog", 0, -1))
        bodies = (json.loads(job)["body"] for job in resp.ask(primary, "LRANGE", "backlog", 0, -1))
        return dict(json.loads(base64.b64decode(body))[0] for body in bodies)

    def judge(self, primary: int) -> dict[str, ledger.Verdict]:
        jobs = self.acknowledged()
        waiting, running = ([job for job in jobs if int(job.argument) % 2 == parity] for parity in (0, 1))

        def judge_worker() -> ledger.Verdict:
            return ledger.judge(running, {key: value for key, value, _ in self.jobs_run()}.get)

        with contextlib.suppress(servers.Timeout):
            servers.wait_for("all jobs have run", STRAGGLER_LIMIT_S, lambda: judge_worker().lost == 0)
        return {self.name: ledger.judge(waiting, self.backlog(primary).get), f"{self.name} worker": judge_worker()}

    def kill(self) -> None:
        super().kill()
        # Celery's worker has children. Its process id stays reserved until the wait.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.worker.pid, signal.SIGKILL)
        self.worker.wait()


def start(name: str, command: Command, addresses: str, out: pathlib.Path) -> Writer:
    return (Queue if name in ("celery", "sidekiq") else Writer)(name, command, addresses, out)
