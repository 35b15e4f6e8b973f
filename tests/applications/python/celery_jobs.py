"""Celery with its own worker, and the store as broker and result backend: results, a chain, a chord, a countdown and a broadcast.

The tasks note their runs in a file, and both processes note there whatever Celery logs as a warning or an error.
"""

import collections
import logging
import os
import pathlib
import subprocess
import sys
from typing import Any

import celery
import celery.signals

LIMIT_S = 120
RECORD = pathlib.Path("celery.record")

app = celery.Celery("celery_jobs")
app.conf.update(
    broker_connection_retry=False,
    broker_connection_retry_on_startup=False,
    broker_connection_timeout=LIMIT_S,
    task_publish_retry=False,
    redis_socket_timeout=LIMIT_S,
    result_backend_transport_options={"retry_policy": {"max_retries": 0}},
    worker_proc_alive_timeout=LIMIT_S,
)


@celery.signals.setup_logging.connect
def record_warnings(**_: Any) -> None:
    logging.basicConfig(filename=RECORD, level=logging.WARNING)


@app.task(name="total")
def total(values: int | list[int], name: str) -> int:
    with RECORD.open("a") as record:
        record.write(f"{name}\n")
    return 1 + (sum(values) if isinstance(values, list) else values)


def run_round(number: int) -> list[str]:
    """Returns the names of the tasks that must have run."""
    names: list[str] = []

    def task(*values: int) -> celery.Signature:
        names.append(f"{number}-{len(names)}")
        return total.s(*values, name=names[-1])

    expected = [(task(value).delay(), value + 1) for value in range(5)]
    expected += [
        (task(10).apply_async(countdown=0.1), 11),
        (celery.chain(task(20), task(), task()).delay(), 23),
        (celery.chord([task(1), task(2), task(3)], task()).delay(), 10),
    ]
    for result, value in expected:
        assert result.get(timeout=LIMIT_S) == value, f"task {result.id} returned {result.result} instead of {value}"
    assert len(app.control.ping(timeout=LIMIT_S, limit=1)) == 1, "the worker did not answer a broadcast"
    return names


def main() -> None:
    os.environ["CELERY_BROKER_URL"] = os.environ["CELERY_RESULT_BACKEND"] = sys.argv[2]
    RECORD.write_text("")
    record_warnings()
    # The runner ends the whole process group.
    command = [sys.executable, "-m", "celery", "--app", "celery_jobs", "worker", "--concurrency", "2"]
    subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=sys.stderr)
    expected: collections.Counter[str] = collections.Counter()
    for number, _ in enumerate(sys.stdin, 1):
        expected.update(run_round(number))
        noted = collections.Counter(RECORD.read_text().splitlines())
        assert noted == expected, f"missing runs: {list(expected - noted)}; extra runs and errors: {list(noted - expected)}"
        print("done", flush=True)


if __name__ == "__main__":
    main()
