"""Watches, followers and observers, on a node that stays up."""

import pytest

import distdb
from distdb import Event, Op
from nodes import PATIENCE, eventually


def test_a_watch_yields_each_kind_of_change(db):
    with db.watch(prefix="app/", previous=True) as watch:
        first = db.put("app/a", "1")
        db.put("other", "1")
        db.delete("app/a")
        assert next(watch) == Event("put", "app/a", b"1", first)
        assert next(watch) == Event("delete", "app/a", None, first + 2, b"1")


def test_a_watch_has_begun_when_the_call_returns(db):
    for _ in range(100):
        with db.watch(prefix="app/") as watch:
            revision = db.put("app/a", "1")
            assert watch.next(PATIENCE).revision == revision


def test_a_watch_after_a_list_misses_no_write(db):
    entries = db.list("app/")
    db.put("app/between", "1")
    with db.watch(prefix="app/", start=entries.revision + 1) as watch:
        assert watch.next(PATIENCE).key == "app/between"


def test_a_transaction_can_be_read_as_a_whole(db):
    with db.watch(between=("a", "c")) as watch:
        done = db.txn(then=[Op.put(key, "1") for key in "abc"])
        changes = watch.next_changes()
    assert ([event.key for event in changes.events], changes.revision) == (
        ["a", "b"],
        done.revision,
    )


def test_a_watch_goes_on_after_a_timeout(db):
    with db.watch("a") as watch:
        with pytest.raises(TimeoutError):
            watch.next(0.01)
        db.put("a", "1")
        assert watch.next(PATIENCE).text == "1"


def test_a_slow_reader_gets_every_event_in_order(db):
    with db.watch("a") as watch:
        revisions = [db.put("a", "1") for _ in range(300)]
        assert [next(watch).revision for _ in revisions] == revisions


def test_closing_a_watch_ends_the_loop_of_another_thread(db, background):
    watch = db.watch("a")
    events = background(list, watch)
    db.put("b", "1")
    watch.close()
    assert events.result(PATIENCE) == []
    assert not watch.is_current()


def test_an_observer_yields_each_leader(db):
    with db.observe("primary") as leaders:
        assert next(leaders) is None
        with db.elect("primary", "me") as leadership:
            assert next(leaders) == distdb.Leader(b"me", leadership.token)
            assert db.leader("primary") == b"me"
        assert next(leaders) is None


def test_a_follower_is_a_mapping_that_stays_current(db):
    db.put("flags/a", "1")
    with db.follow("flags/") as flags:
        assert dict(flags) == flags.copy() == {"flags/a": db.get("flags/a")}
        assert flags.get("flags/b") is None
        assert not flags.wait_changed(0.01)
        done = db.txn(then=[Op.delete("flags/a"), Op.put("flags/b", "2")])
        assert flags.wait_changed(PATIENCE)
        eventually(lambda: "flags/b" in flags)
        assert [(key, entry.text) for key, entry in flags.items()] == [("flags/b", "2")]
        assert (len(flags), flags.revision) == (1, done.revision)
        with pytest.raises(TypeError):
            flags["flags/c"] = "3"


def test_a_closed_follower_refuses_reads_and_ends_waits(db, background):
    flags = db.follow("flags/")
    changed = background(flags.wait_changed)
    db.put("other", "1")
    flags.close()
    assert isinstance(changed.exception(PATIENCE), distdb.Closed)
    with pytest.raises(distdb.Closed):
        flags.get("flags/a")


@pytest.mark.parametrize("key", [None, 1, "\udc80"])
def test_a_follower_lacks_what_cannot_be_a_key(db, key):
    with db.follow("flags/") as flags:
        assert key not in flags
        assert flags.get(key, "default") == "default"
