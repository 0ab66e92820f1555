"""Queues and `once`, also beside distdbctl."""

import contextlib

import pytest

import distdb
from nodes import PATIENCE, eventually

DAY = 86_400
ONCE = ("once", "report", "--per", f"{DAY}s")


def test_a_program_and_a_script_share_a_queue(db, node):
    jobs = db.queue("jobs")
    jobs.push("from a program")
    assert node.ctl("queue", "take", "jobs", "--", "cat") == "from a program"
    node.ctl("queue", "push", "jobs", "from a script")
    with jobs.take() as item:
        assert (item.text, item.attempt) == ("from a script", 1)
        assert node.status("queue", "take", "-n", "jobs", "--", "true") == 1
    with pytest.raises(distdb.Empty):
        jobs.take(wait=0)


def test_a_repeated_push_with_once_adds_nothing(db, node):
    jobs = db.queue("jobs")
    assert jobs.push(b"\xff", once="a") == jobs.push(b"\xff", once="a")
    with jobs.take() as item:
        assert item.value == b"\xff"
    assert node.ctl("queue", "list", "jobs") == ""


def test_an_exception_uses_a_try_and_the_last_one_moves_the_item(db):
    jobs = db.queue("jobs")
    jobs.push("bad")
    for attempt in (1, 2):
        with pytest.raises(KeyError), jobs.take(tries=2) as item:
            raise KeyError
        assert item.attempt == attempt
    with db.queue("jobs.failed").take(wait=0) as item:
        assert item.text == "bad"


@pytest.mark.parametrize("interruption", [KeyboardInterrupt, SystemExit])
def test_an_interruption_returns_the_item_uncounted(db, interruption):
    jobs = db.queue("jobs")
    jobs.push("work")
    with pytest.raises(interruption), jobs.take(tries=1):
        raise interruption
    with jobs.take(wait=PATIENCE) as item:
        assert item.attempt == 1


def test_a_dropped_item_is_not_done(db):
    jobs = db.queue("jobs")
    jobs.push("work")
    with pytest.warns(ResourceWarning, match="distdb.Item"):
        jobs.take(ttl=10 * PATIENCE)
    with jobs.take(wait=PATIENCE) as item:
        assert item.attempt == 2


def test_a_returned_item_cannot_be_completed(db):
    jobs = db.queue("jobs")
    jobs.push("work")
    with jobs.take() as item:
        item.release()
        with pytest.raises(distdb.Closed):
            item.complete()
    jobs.take(wait=0).complete()


def test_a_job_is_done_only_after_a_run_without_an_exception(db, node):
    for failure in (KeyError, SystemExit):
        with contextlib.suppress(failure), db.once("report", DAY):
            raise failure
    with db.once("report", DAY):
        assert node.status(*ONCE, "-n", "--", "true") == 4
    with pytest.raises(distdb.AlreadyDone):
        db.once("report", DAY)
    assert node.status(*ONCE, "--", "true") == 4


def test_a_job_that_is_done_and_a_free_lock_cost_0_and_3_log_entries(db):
    def entries_of(work):
        before = db.call("status")["commit_index"]
        work()
        return db.call("status")["commit_index"] - before

    def skip():
        with pytest.raises(distdb.AlreadyDone):
            db.once("report", DAY)

    db.once("report", DAY).complete()
    # The leader may add an entry of its own at any time.
    eventually(lambda: entries_of(skip) == 0)
    eventually(lambda: entries_of(lambda: db.lock("job", ttl=3_600).release()) == 3)


def test_a_program_waits_for_a_scripts_run_and_then_finds_the_job_done(db, node, start, background):
    script = start(node.command(*ONCE, "--", "sh", "-c", "echo running; cat"))
    assert script.line() == "running"
    with pytest.raises(distdb.Busy):
        db.once("report", DAY, wait=0)
    run = background(db.once, "report", DAY)
    eventually(lambda: node.claims("once/report") == 2)
    script.finish()
    assert isinstance(run.exception(PATIENCE), distdb.AlreadyDone)


def test_a_key_goes_with_the_guard_that_is_given_as_its_lease(db):
    db.queue("jobs").push("work")
    for guard in (db.queue("jobs").take(), db.lock("job"), db.once("report", 60), db.lease()):
        with guard:
            db.put("progress", "1", lease=guard)
            assert db.get("progress").lease == guard.lease
        eventually(lambda: db.get("progress") is None)
