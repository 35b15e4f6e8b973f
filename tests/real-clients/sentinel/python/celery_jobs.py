"""Celery with Sentinel as its broker and otherwise default settings: the producer of jobs, or with WORKER_RECORD set their worker."""

import os
import time

import celery
import writes

app = celery.Celery("jobs", broker=";".join(f"sentinel://{host}:{port}" for host, port in writes.addresses()))
app.conf.broker_transport_options = {"master_name": "mymaster"}


@app.task(name="note")
def note(key: str, value: str) -> None:
    with open(os.environ["WORKER_RECORD"], "a", encoding="utf-8") as record:
        record.write(f"{key}\t{value}\t{time.time_ns() // 1000}\n")


if "WORKER_RECORD" in os.environ:
    # The default is one process for each core.
    app.worker_main(["worker", "--concurrency", "2"])
else:
    writes.run(celery.__version__, lambda key, value: note.apply_async((key, value), queue=None if int(value) % 2 else "backlog"))
