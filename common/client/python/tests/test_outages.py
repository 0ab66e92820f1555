"""What each kind of object does when nodes fail."""

import time

import pytest

import distdb
from nodes import PATIENCE, SLOWNESS, eventually

# Longer than the default TTL of 10 s.
OUTAGE_SECONDS = 13


def text(entry):
    return None if entry is None else entry.text


def test_a_waiting_lock_survives_a_restart(db, node, background):
    with db.lock("job", ttl=PATIENCE):
        waiting = background(db.lock, "job")
        eventually(lambda: node.claims("job") == 2)
        node.restart()
        db.put("a", "1")
        assert not waiting.done()
    waiting.result(PATIENCE).release()


def test_a_quiet_watch_survives_a_compaction_and_a_restart(db, node):
    with db.watch(prefix="quiet/") as watch:
        for _ in range(10):
            revision = db.put("busy", "1")
        node.ctl("compact", str(revision))
        # A node reports the progress of a quiet watch about once a second.
        with pytest.raises(distdb.Timeout):
            watch.next(8 * SLOWNESS)
        node.restart()
        db.put("quiet/a", "1")
        assert watch.next(PATIENCE).key == "quiet/a"


@pytest.mark.parametrize("failure", ["killed leader", "restart"])
def test_everything_goes_on_after_a_short_failure(cluster, background, failure):
    leader, follower, _ = cluster
    sockets = [node.socket for node in cluster] if failure == "killed leader" else leader.socket
    db = distdb.Client(sockets, timeout=PATIENCE)
    with db.follow("app/") as copy, db.watch(prefix="app/") as watch:
        with db.register("web", "192.0.2.1:80") as entry, db.lock("job", ttl=PATIENCE) as lock:
            waiting = background(db.lock, "job")
            eventually(lambda: leader.claims("job") == 2)
            db.put("app/before", "1")

            leader.kill()
            follower.ctl("put", "app/during", "2")
            if failure == "restart":
                leader.start()
            db.put("app/after", "3")

            assert [watch.next(PATIENCE).text for _ in range(3)] == ["1", "2", "3"]
            eventually(lambda: len(copy) == 3 and copy.is_current())
            eventually(lambda: text(db.get(entry.key)) == "192.0.2.1:80")
            assert lock.is_held()
            assert not waiting.done()
        waiting.result(PATIENCE).release()


def test_a_long_outage_with_compaction_is_survived_or_reported(cluster, background):
    _, other, ours = cluster
    # A node that catches up still has the old history for a moment. This link keeps the client
    # away until the node has compacted, too.
    link = ours.socket.with_name("link.sock")
    link.symlink_to(ours.socket)
    db = distdb.Client(link, timeout=PATIENCE)
    elsewhere = distdb.Client(other.socket, timeout=PATIENCE)
    db.put("app/old", "1")
    copy = db.follow("app/")
    watch = db.watch(prefix="app/")
    entry = db.register("web", "192.0.2.1:80")
    held = db.lock("held")
    blocker = elsewhere.lock("job", ttl=PATIENCE)
    waiting = background(db.lock, "job")
    eventually(lambda: other.claims("job") == 2)

    link.unlink()
    ours.kill()
    end = time.monotonic() + OUTAGE_SECONDS
    eventually(lambda: not copy.is_current() and not watch.is_current())
    assert isinstance(held.wait_lost(PATIENCE), distdb.LeaseLost)
    eventually(lambda: elsewhere.get(entry.key) is None and other.claims("job") == 1)
    elsewhere.delete("app/old")
    elsewhere.put("app/new", "2")
    floor = elsewhere.put("other", "3")
    other.ctl("compact", str(floor))
    assert not entry.is_held()
    assert list(copy) == ["app/old"]
    eventually(lambda: time.monotonic() > end)
    ours.start()
    ours.ctl("get", "other")
    link.symlink_to(ours.socket)

    eventually(lambda: copy.is_current() and list(copy) == ["app/new"])
    eventually(lambda: entry.is_held() and text(db.get(entry.key)) == "192.0.2.1:80")
    for _ in range(2):
        with pytest.raises(distdb.Compacted) as raised:
            watch.next(PATIENCE)
        assert raised.value.compact_revision == floor
    with pytest.raises(distdb.LeaseLost):
        held.release()
    assert not waiting.done()
    blocker.release()
    waiting.result(PATIENCE).release()
    entry.release()
