"""Locks and registrations."""

import contextlib
import time

import pytest

import distdb
from distdb import Op
from nodes import PATIENCE, SLOWNESS, eventually


def test_a_program_and_a_script_exclude_each_other(db, node, start):
    with db.lock("job"):
        assert node.status("lock", "-n", "job", "--", "true") == 4
    script = start(node.command("lock", "job", "--", "sh", "-c", "echo held; cat"))
    assert script.line() == "held"
    with pytest.raises(distdb.Busy):
        db.lock("job", wait=0)
    script.finish()
    db.lock("job", wait=0).release()


def test_a_lock_outlasts_its_ttl(db, node):
    with db.lock("job", ttl=9 * SLOWNESS) as lock:
        assert node.status("lock", "-w", f"{10 * SLOWNESS}s", "job", "--", "true") == 4
        assert lock.is_held()
    assert not lock.is_held()


def test_a_revocation_is_noticed_at_the_next_renewal(db, node):
    ttl = 9 * SLOWNESS
    lock = db.lock("job", ttl=ttl)
    node.ctl("lease", "revoke", lock.lease)
    began = time.monotonic()
    assert isinstance(lock.wait_lost(PATIENCE), distdb.LeaseLost)
    assert not lock.is_held()
    # A renewal is due after a third of the TTL.
    assert time.monotonic() - began < ttl * 0.7
    with pytest.raises(distdb.LeaseLost), lock:
        pytest.fail("the block has run without its lock")


def test_leaving_a_lost_lock_raises(db, node):
    with pytest.raises(distdb.LeaseLost), db.lock("job") as lock:
        node.ctl("lease", "revoke", lock.lease)


def test_the_blocks_own_exception_wins_over_a_lost_lock(db, node):
    def lose_and_raise():
        with db.lock("job") as lock:
            node.ctl("lease", "revoke", lock.lease)
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        lose_and_raise()


def test_an_exception_releases_the_lock(db, node):
    with contextlib.suppress(KeyError), db.lock("job"):
        raise KeyError
    assert node.claims("job") == 0


def test_a_lock_may_be_released_inside_its_block(db):
    with db.lock("job") as lock:
        assert lock.wait_lost(0) is None
        lock.release()
        assert isinstance(lock.wait_lost(), distdb.Closed)


def test_a_dropped_lock_is_released(db):
    with pytest.warns(ResourceWarning, match="distdb.Lock 'job'"):
        db.lock("job", ttl=10 * PATIENCE)
    db.lock("job", wait=PATIENCE).release()


def test_an_old_token_is_fenced_off(db):
    with db.lock("job") as old:
        db.put("a", "1", fence=old.token)
    with db.lock("job"):
        for write in (
            lambda: db.put("a", "2", fence=old.token),
            lambda: db.delete("a", fence=old.token),
            lambda: db.txn(then=[Op.put("a", "2")], fence=old.token),
        ):
            with pytest.raises(distdb.Fenced):
                write()
    assert db.get("a").text == "1"


@pytest.mark.parametrize(("held", "third"), [({"shared": True}, {}), ({"slots": 2}, {"slots": 2})])
def test_a_lock_can_have_several_holders(db, held, third):
    with db.lock("job", **held), db.lock("job", wait=0, **held), pytest.raises(distdb.Busy):
        db.lock("job", wait=0, **third)


def test_a_waiting_thread_lets_the_others_run(db, node, background):
    with db.lock("job") as first:
        second = background(db.lock, "job")
        eventually(lambda: node.claims("job") == 2)
    with second.result(PATIENCE) as lock:
        assert lock.token > first.token


def test_a_registration_keeps_its_entry_until_its_block_ends(db):
    with db.register("web", "192.0.2.1:80") as one, db.register("web", "192.0.2.2:80", "b") as two:
        assert (one.key, two.key) == ("services/web/node1", "services/web/b")
        assert [entry.text for entry in db.list("services/")] == ["192.0.2.2:80", "192.0.2.1:80"]
        assert one.is_held()
    assert db.list("services/") == []
