"""Logging, `repr` and `pickle`."""

import asyncio
import logging
import pickle

import pytest

import distdb
from nodes import PATIENCE, SLOWNESS, eventually, python


def levels_of(caplog, text):
    records = [record for record in caplog.records if record.name == "distdb"]
    return [record.levelname for record in records if text in record.getMessage()]


def test_an_outage_is_logged_once_with_its_end(db, node, caplog):
    caplog.set_level(logging.INFO, "distdb")
    db.put("a", "1")
    node.restart()
    db.get("a")
    eventually(lambda: levels_of(caplog, f"reconnected to {node.socket}") == ["INFO"])
    assert levels_of(caplog, str(node.socket))[-2:] == ["WARNING", "INFO"]


def test_a_forked_child_that_only_reads_a_follower_logs_an_outage(node, start):
    program = start(
        python("""
        import logging
        flags = db.follow("flags/")
        if os.fork() == 0:
            logging.basicConfig(stream=sys.stdout, format="%(message)s")
            print(flags.flag("flags/x"))
            sys.stdin.read()
        else:
            os.wait()
        """)
    )
    assert program.line() == "False"
    node.kill()
    assert program.line().startswith("no connection to the node")
    assert program.finish()[0] == 0


def test_a_lost_lock_is_logged_without_any_call(db, node, caplog):
    lock = db.lock("logged", ttl=9 * SLOWNESS)
    node.ctl("lease", "revoke", lock.lease)
    eventually(lambda: levels_of(caplog, 'the lock "logged" is lost') == ["WARNING"])
    with pytest.raises(distdb.LeaseLost):
        lock.release()


def test_each_object_says_what_it_is(db, adb, node):
    jobs = db.queue("jobs")
    pushed = jobs.push("work")
    assert repr(db) == f'<distdb.Client sockets=["{node.socket}"] timeout={PATIENCE}>'
    assert repr(adb.queue("jobs")) == '<distdb.aio.Queue "jobs">'
    with db.lock("job") as lock, jobs.take() as item, db.lease() as lease:
        assert repr(lock) == f"<distdb.Lock 'job' token={lock.token} held>"
        assert repr(item) == f"<distdb.Item {pushed} attempt=1 held>"
    assert repr(lease) == f"<distdb.Lease {lease.id} ended>"
    with db.register("web", "192.0.2.1:80") as entry, db.follow("app/") as flags:
        assert repr(entry) == "<distdb.Registration 'services/web/node1' held>"
        assert repr(flags) == '<distdb.Follower "app/" current>'
    with db.watch(prefix="app/") as watch, db.observe("job") as leaders:
        assert repr(watch) == '<distdb.Watch prefix="app/">'
        assert repr(leaders) == '<distdb.Observer "job">'
    assert repr(distdb.Op.put("a", "x" * 99)) == f'<distdb.Op put "a" b"{"x" * 40}"...>'
    assert repr(distdb.Compare.number("a", "<", 2.5)) == '<distdb.Compare number "a" < 2.5>'


def test_a_client_and_a_queue_can_be_pickled(db, adb):
    def copied(value):
        return pickle.loads(pickle.dumps(value))

    patient = db.with_timeout(2 * PATIENCE)
    assert repr(copied(patient)) == repr(patient)
    assert copied(db).incr("n") == 1
    assert asyncio.run(copied(adb).incr("n")) == 2
    asyncio.run(copied(adb.queue("jobs")).push("work"))
    with copied(db.queue("jobs")).take(wait=0) as item:
        assert item.text == "work"
