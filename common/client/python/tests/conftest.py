import concurrent.futures
import contextlib
import json
import os
import subprocess
import tempfile
import threading
from pathlib import Path

import pytest

import distdb
from nodes import BIN, PATIENCE, Node, Program, eventually


@pytest.fixture
def start_node(monkeypatch):
    for name in [name for name in os.environ if name.startswith("DISTDB_")]:
        monkeypatch.delenv(name)
    with contextlib.ExitStack() as stack:
        # pytest's own directories are too long for the path of a socket.
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="distdb-")))

        def start(name, *flags):
            node = Node(folder, name, *flags)
            stack.callback(node.kill)
            node.ctl("wait", "synced")
            return node

        yield start


@pytest.fixture
def node(start_node):
    return start_node("node1", "--bootstrap")


@pytest.fixture
def agent(node):
    """The socket of an agent whose role may read app/web/, but not app/db/."""
    node.ctl("put", "app/db/password", "secret")
    node.ctl("put", "app/web/port", "80")
    node.ctl("access", "allow", "role:web", "read", "app/web/")
    command = [BIN / "distdbd", "--agent", "--node", "web1"]
    command += ["--join", node.ctl("member", "invite", "--agent", "web")]
    command += ["--data-dir", node.folder / "web1", "--runtime-dir", node.folder / "run"]
    socket = node.folder / "run/web1/control.sock"
    with subprocess.Popen(command) as process:
        try:
            wait = [BIN / "distdbctl", "--socket", socket, "--timeout", f"{PATIENCE}s"]
            subprocess.run([*wait, "wait", "synced"], check=True)
            yield socket
        finally:
            process.kill()


@pytest.fixture
def cluster(node, start_node):
    """Three voters, the leader first."""
    nodes = [node]
    for name in ("node2", "node3"):
        nodes.append(start_node(name, "--join", node.ctl("member", "invite")))

    def voters():
        members = json.loads(node.ctl("call", "members"))["result"]["members"]
        return [member for member in members if member["role"] in ("leader", "follower")]

    eventually(lambda: len(voters()) == 3)
    leader = json.loads(node.ctl("call", "status"))["result"]["leader"]
    return sorted(nodes, key=lambda node: node.name != leader)


@pytest.fixture
def db(node):
    with distdb.Client(node.socket, timeout=PATIENCE) as client:
        yield client


@pytest.fixture
def adb(node):
    client = distdb.aio.Client(node.socket, timeout=PATIENCE)
    yield client
    client.close()


@pytest.fixture
def start(node):
    """Starts a program, which finds the node in DISTDB_SOCKET."""
    with contextlib.ExitStack() as stack:

        def start(command, **options):
            program = Program(command, node, **options)
            stack.callback(program.kill)
            return program

        yield start


@pytest.fixture
def background():
    """Calls a function on a daemon thread, so that a failed test can end, and returns a future."""

    def submit(function, *arguments):
        future = concurrent.futures.Future()

        def run():
            try:
                future.set_result(function(*arguments))
            except Exception as error:
                future.set_exception(error)

        threading.Thread(target=run, daemon=True).start()
        return future

    return submit
