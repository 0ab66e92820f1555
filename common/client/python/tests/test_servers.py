"""The package in gunicorn and under gevent."""

import http.client
import signal
import socket
import sys
import textwrap

import pytest

from nodes import PATIENCE, SLOWNESS, eventually, python

# No lease may expire during a test, and a request that waits for its timeout fails the test.
LONG = 10 * PATIENCE
PATCH = "import gevent.monkey; gevent.monkey.patch_all()\n"


@pytest.fixture
def gunicorn(node, start, tmp_path):
    """Serves the function `answer(path)` of a source text. Returns a function that requests one."""
    address = str(node.folder / "http.sock")
    servers = []

    def request(path):
        connection = http.client.HTTPConnection("localhost")
        with socket.socket(socket.AF_UNIX) as connection.sock:
            connection.sock.settimeout(PATIENCE)
            connection.sock.connect(address)
            connection.request("GET", path)
            with connection.getresponse() as response:
                return response.read().decode()

    def serve(source, *flags):
        header = f"import os, distdb\ndb = distdb.Client(timeout={LONG})\n"
        application = """
            def application(environ, start_response):
                text = str(answer(environ["PATH_INFO"]))
                start_response("200 OK", [("Content-Length", str(len(text)))])
                return [text.encode()]
            """
        text = header + textwrap.dedent(source) + textwrap.dedent(application)
        (tmp_path / "service.py").write_text(text)
        with socket.create_server(address, family=socket.AF_UNIX) as listener:
            command = [sys.executable, "-m", "gunicorn", "--chdir", tmp_path, "--no-control-socket"]
            command += ["--bind", f"fd://{listener.fileno()}", "--timeout", str(LONG), *flags]
            servers.append(start([*command, "service"], pass_fds=[listener.fileno()]))
        return request

    yield serve
    for server in servers:
        # Only this signal makes gunicorn end its workers at once.
        server.process.send_signal(signal.SIGQUIT)
        server.finish()


def test_a_recycled_worker_reads_the_inherited_flags_during_an_outage(db, node, gunicorn):
    db.put("flags/x", "on")
    source = """
        flags = db.follow("flags/")

        def answer(path):
            # On a busy machine, the reload can take longer than a first read waits.
            while path == "/current" and not flags.is_current():
                flags.wait_changed()
            return os.getpid(), flags.flag("flags/x"), flags.is_current()
        """
    request = gunicorn(source, "--preload", "--max-requests", "1")
    eventually(lambda: request("/current").endswith("True, True)"))
    node.kill()
    answers = {request("/") for _ in range(3)}
    assert [answer.endswith("True, False)") for answer in answers] == [True] * 3
    node.start()
    db.put("flags/x", "off")
    eventually(lambda: request("/current").endswith("False, True)"))


@pytest.mark.parametrize("flags", [[], ["--preload"]])
def test_the_requests_of_one_gevent_worker_share_a_lock(db, node, gunicorn, background, flags):
    source = f"""
        gate = db.follow("gate")

        def answer(path):
            with db.lock("job", {LONG}):
                while "gate" not in gate:
                    gate.wait_changed()
                return db.incr("n")
        """
    request = gunicorn(source, "--worker-class", "gevent", *flags)
    requests = [background(request, "/") for _ in range(5)]
    eventually(lambda: node.claims("job") == 5)
    db.put("gate", "open")
    assert sorted(request.result(PATIENCE) for request in requests) == list("12345")
    assert node.claims("job") == 0


def test_a_lost_lock_is_logged_under_monkey_patching(start):
    *command, source = python(f"""
        import logging
        logging.basicConfig(stream=sys.stdout, format="%(name)s: %(message)s")
        lock = db.lock("job", {9 * SLOWNESS})
        db.call("lease_revoke", lease=lock.lease)
        sys.stdin.read()
        """)
    program = start([*command, PATCH + source])
    assert program.line().startswith('distdb: the lock "job" is lost')
    assert program.finish() == (0, "", "")


@pytest.mark.parametrize("patch", ["", PATCH], ids=["plain", "patched"])
def test_greenlets_wait_together_and_can_be_killed(node, start, patch):
    *command, source = python(f"""
        import gevent

        def wait_until_claims(count):
            while db.call("leader", name="job").get("waiting", 0) != count:
                pass

        with db.lock("job", {LONG}):
            waiting = gevent.spawn(db.lock, "job", {LONG})
            wait_until_claims(1)
            waiting.kill()
            wait_until_claims(0)
        jobs = db.queue("jobs")
        taking = gevent.spawn(jobs.take)
        counts = [gevent.spawn(db.incr, "n") for _ in range(2000)]
        print(len({{count.get() for count in counts}}))
        jobs.push("work")
        taking.get().complete()

        def nest():
            with db.lock("job", {LONG}):
                try:
                    db.lock("job")
                except distdb.Error as error:
                    return error.code

        print(gevent.spawn(nest).get(), gevent.wait())
        """)
    assert start([*command, patch + source]).finish() == (0, "2000\ndeadlock True\n", "")
    assert node.claims("job") == 0


def test_workers_in_greenlets_survive_a_timeout_and_stop_at_a_signal(db, start):
    *command, source = python(f"""
        import gevent

        def handle(item):
            with gevent.Timeout(0.01):
                gevent.sleep({LONG})

        jobs = db.queue("jobs")
        signal.signal(signal.SIGTERM, lambda *_: jobs.stop())
        workers = [gevent.spawn(jobs.work, handle, ttl={LONG}, tries=1) for _ in range(2)]
        gevent.joinall(workers, raise_error=True)
        """)
    for value in "abc":
        db.queue("jobs").push(value)
    program = start([*command, PATCH + source])
    eventually(lambda: len(db.list("queue/jobs.failed/items/")) == 3)
    program.process.send_signal(signal.SIGTERM)
    code, _, errors = program.finish()
    assert (code, errors.count("TimeoutError: the handler has timed out")) == (0, 3)
