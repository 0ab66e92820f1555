"""Celery tasks. The broker is the directory `queue`, and `finished` logs the tasks."""

import time
from pathlib import Path

from celery import Celery
from celery.signals import worker_ready, worker_shutting_down

# Each start reads this once, so a new version in `ready` shows a reload.
VERSION = Path("version").read_text()

app = Celery(broker="filesystem://")
app.conf.worker_enable_remote_control = False
app.conf.broker_transport_options = {
    "data_folder_in": "queue",
    "data_folder_out": "queue",
    "polling_interval": 0.1,
}


@worker_ready.connect
def announce_start(**_details: object) -> None:
    Path("ready").write_text(VERSION)


@worker_shutting_down.connect
def announce_shutdown(**_details: object) -> None:
    Path("ready").unlink(missing_ok=True)


@app.task
def work(name: str) -> None:
    """A task whose name starts with `slow` lasts until the file `finish` exists."""
    if name.startswith("slow"):
        Path("began").touch()
        while not Path("finish").exists():
            time.sleep(0.05)
    with Path("finished").open("a") as log:
        log.write(f"{name}\n")
