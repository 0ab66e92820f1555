"""A WSGI application. A request for /slow lasts until the file `finish` exists."""

import time
from collections.abc import Callable, Iterable
from pathlib import Path

StartResponse = Callable[[str, list[tuple[str, str]]], object]

# Each worker reads this once, so a new version in an answer shows a reload.
VERSION = Path("version").read_bytes()


def application(environ: dict[str, object], start: StartResponse) -> Iterable[bytes]:
    if environ["PATH_INFO"] == "/slow":
        Path("began").touch()
        while not Path("finish").exists():
            time.sleep(0.05)
    start("200 OK", [("Content-Length", str(len(VERSION)))])
    return [VERSION]
