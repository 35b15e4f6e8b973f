"""RQ with its own worker and scheduler: results, retries, failures, dependencies and scheduled jobs. RQ has no cluster mode."""

import pathlib
import subprocess
import sys
import time
from datetime import UTC, datetime, timedelta

from redis import Redis
from rq import Queue, Retry, get_current_job
from rq.job import Job, JobStatus


def double(value: int, failures: int = 0) -> int:
    job = get_current_job()
    if job.connection.incr(f"rq:attempts:{job.id}") <= failures:
        raise RuntimeError("planned failure")
    return 2 * value


def double_dependency() -> int:
    return double(get_current_job().dependency.return_value())


def expect(job: Job, value: int | None, attempts: int = 1) -> None:
    """Waits for the job's end; a value of None stands for a failure. The runner enforces the deadline."""
    end = JobStatus.FAILED if value is None else JobStatus.FINISHED
    while (status := job.get_status()) not in (JobStatus.FINISHED, JobStatus.FAILED):
        time.sleep(0.05)
    result = job.latest_result()
    assert status == end, f"{job.description} is {status}: {result.exc_string}"
    assert result.return_value == value, f"{job.description} returned {result.return_value}"
    assert value is not None or "planned failure" in result.exc_string
    assert int(job.connection.get(f"rq:attempts:{job.id}")) == attempts, f"{job.description} ran too often or too seldom"


def run_round(queue: Queue, number: int) -> None:
    due = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=1)
    scheduled = queue.enqueue_at(due, "rq_jobs.double", 1)
    plain = queue.enqueue("rq_jobs.double", 2)
    dependent = queue.enqueue("rq_jobs.double_dependency", depends_on=plain)
    retried = queue.enqueue("rq_jobs.double", 3, failures=1, retry=Retry(max=1))
    failed = queue.enqueue("rq_jobs.double", 4, failures=1)
    # With a timeout, this blocks on the job's stream of results.
    assert plain.latest_result(timeout=60).return_value == 4
    expect(plain, 4)
    expect(dependent, 8)
    expect(retried, 6, attempts=2)
    expect(failed, None)
    expect(scheduled, 2)
    scheduled.refresh()
    assert scheduled.started_at >= due, "a scheduled job started early"
    assert (queue.count, queue.finished_job_registry.count, queue.failed_job_registry.count) == (0, 4 * number, number)


def main() -> None:
    mode, address = sys.argv[1:]
    url = address if mode == "gateway" else f"redis://127.0.0.1:{address}"
    queue = Queue(connection=Redis.from_url(url, socket_timeout=120))
    command = [str(pathlib.Path(sys.executable).with_name("rq")), "worker", "--url", url, "--with-scheduler"]
    if mode == "gateway":
        # EXEC answers null if the slot has moved or failed over since WATCH. If that hits the transaction that enqueues a
        # dependent job, RQ leaves the job to the worker's maintenance, so that runs after every job.
        command += ["--maintenance-interval", "0"]
    # The runner ends the whole process group.
    subprocess.Popen(command, cwd=pathlib.Path(__file__).parent, stdin=subprocess.DEVNULL, stdout=sys.stderr)
    for number, _ in enumerate(sys.stdin, 1):
        run_round(queue, number)
        print("done", flush=True)


if __name__ == "__main__":
    main()
