"""Real nodes, and programs that run beside a test."""

import json
import os
import select
import subprocess
import sys
import textwrap
import time
from pathlib import Path

PACKAGE = Path(__file__).parents[1]
BIN = Path(os.environ.get("DISTDB_BIN", PACKAGE.parents[2] / "target/debug"))
# Every time that a slow machine could exceed is a multiple of this. tests/run.sh measures it.
SLOWNESS = int(os.environ.get("TEST_SLOWNESS", "1"))
PATIENCE = 30 * SLOWNESS


def eventually(condition):
    """Waits until `condition()` is true, and returns its value."""
    deadline = time.monotonic() + PATIENCE
    while not (value := condition()):
        assert time.monotonic() < deadline, "the condition has never become true"
        time.sleep(0.01)
    return value


class Node:
    def __init__(self, folder, name, *flags):
        self.folder = folder
        self.name = name
        self.flags = flags
        self.socket = folder / "run" / name / "control.sock"
        self.start()

    def start(self):
        command = [BIN / "distdbd", "--node", self.name, "--listen", "127.0.0.1:0", *self.flags]
        command += ["--data-dir", self.folder / self.name, "--runtime-dir", self.folder / "run"]
        command += ["--election-timeout", f"{SLOWNESS}s"]
        self.process = subprocess.Popen(command)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def restart(self):
        self.kill()
        self.start()

    def command(self, *arguments):
        return [BIN / "distdbctl", "--socket", self.socket, "--timeout", f"{PATIENCE}s", *arguments]

    def status(self, *arguments):
        """Returns the exit code of distdbctl."""
        return subprocess.run(self.command(*arguments), stdin=subprocess.DEVNULL).returncode

    def ctl(self, *arguments):
        """Returns the output of distdbctl, which must succeed."""
        command = self.command(*arguments)
        return subprocess.check_output(command, stdin=subprocess.DEVNULL, text=True).strip()

    def claims(self, lock):
        """Returns how many clients hold the lock or wait for it."""
        holder = json.loads(self.ctl("call", "leader", json.dumps({"name": lock})))["result"]
        return (holder.get("holders") or 0) + (holder.get("waiting") or 0)


class Program:
    def __init__(self, command, node, **options):
        environment = {**os.environ, "DISTDB_SOCKET": str(node.socket), "PYTHONUNBUFFERED": "1"}
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(
            command, stdin=pipe, stdout=pipe, stderr=pipe, env=environment, bufsize=0, **options
        )

    def line(self):
        assert select.select([self.process.stdout], [], [], PATIENCE)[0], "it prints nothing"
        line = self.process.stdout.readline()
        assert line, self.process.stderr.read().decode()
        return line.decode().rstrip("\n")

    def finish(self):
        """Closes stdin, and returns the exit code, the rest of stdout, and stderr."""
        output, errors = self.process.communicate(timeout=PATIENCE)
        return self.process.returncode, output.decode(), errors.decode()

    def kill(self):
        with self.process:
            self.process.kill()


def python(source):
    """Returns the command that runs `source`, with the usual imports and a client `db`."""
    header = "import asyncio, os, signal, sys, threading, distdb\n"
    # A shell makes its background jobs ignore Ctrl-C.
    header += "signal.signal(signal.SIGINT, signal.default_int_handler)\n"
    header += f"db = distdb.Client(timeout={PATIENCE})\n"
    # Python 3.12 warns of each fork in a process that has threads.
    ignored = "ignore:This process:DeprecationWarning"
    return [sys.executable, "-W", ignored, "-c", header + textwrap.dedent(source)]
