"""`Queue.work`, and what keeps a queue going when items fail or workers die."""

import asyncio
import contextlib
import signal
import sys
import time

import pytest

import distdb
from nodes import PATIENCE, eventually, python

LONG = 10 * PATIENCE
DAY = 86_400


def idle_workers(db):
    return [entry.key for entry in db.list("queue/jobs/sleep/")]


def items(db, queue="jobs"):
    return [entry.text for entry in db.list(f"queue/{queue}/items/")]


def pushed(db, *values):
    jobs = db.queue("jobs")
    for value in values:
        jobs.push(value)
    return jobs


def failures(caplog):
    """Omits the records of the background thread, which may belong to an earlier test."""
    return [record for record in caplog.records if record.getMessage().startswith("item ")]


def wait_in_vain(db):
    with pytest.raises(distdb.Empty):
        db.queue("jobs").take(wait=0.02)


def test_items_that_always_time_out_do_not_block_the_queue(db, adb):
    """Each takes longer than the first delay, so a constant delay would let them alternate."""
    pushed(db, "hangs", "hangs", "good")
    attempts = set()

    async def main():
        for _ in range(20):
            with contextlib.suppress(asyncio.CancelledError):
                async with adb.queue("jobs").take(ttl=LONG, retry_after=0.1) as item:
                    attempts.add(item.attempt)
                    if item.text == "good":
                        return
                    await asyncio.sleep(0.2)
                    raise asyncio.CancelledError

    asyncio.run(main())
    assert (items(db), attempts) == (["hangs", "hangs"], {1})


def test_an_item_that_runs_into_wait_for_is_delayed_and_uses_no_try(db, adb, node):
    pushed(db, "hangs", "good")

    async def work(taken):
        async with taken:
            await asyncio.Future()

    async def main():
        working = asyncio.create_task(work(await adb.queue("jobs").take(retry_after=DAY)))
        await asyncio.sleep(0)
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(working, 0.01)

    asyncio.run(main())
    assert node.ctl("queue", "list", "jobs").split()[1:4] == ["delayed", "0", "hangs"]
    with db.queue("jobs").take(wait=0) as item:
        assert item.text == "good"


def test_a_short_outage_moves_no_item_to_the_failed_queue(db):
    jobs = pushed(db, *"abc")
    tries = 0
    began = time.monotonic()
    while items(db):
        with contextlib.suppress(ConnectionError), jobs.take(ttl=LONG, wait=PATIENCE):
            if time.monotonic() < began + 2.5:
                tries += 1
                raise ConnectionError
    assert items(db, "jobs.failed") == []
    assert tries <= 2 * 3


def test_a_collected_item_is_delayed_like_a_failed_one(db, node):
    jobs = pushed(db, "work")
    with pytest.warns(ResourceWarning):
        jobs.take(ttl=LONG, retry_after=DAY)
    eventually(lambda: node.ctl("queue", "list", "jobs").split()[1:3] == ["delayed", "1"])


@pytest.mark.parametrize("error", [KeyError, SystemExit])
def test_without_a_delay_a_returned_item_stays_first(db, error):
    jobs = pushed(db, "first", "second")
    with pytest.raises(error), jobs.take(retry_after=0):
        raise error
    with jobs.take(wait=0) as item:
        assert item.text == "first"


def test_a_loop_of_limited_waits_writes_nothing(db, adb):
    async def wait_in_new_tasks():
        waits = [adb.queue("jobs").take(wait=0.02) for _ in range(3)]
        errors = await asyncio.gather(*waits, return_exceptions=True)
        assert all(isinstance(error, distdb.Empty) for error in errors)

    def all_wait():
        wait_in_vain(db)
        asyncio.run(wait_in_new_tasks())
        return idle_workers(db)

    line = eventually(lambda: len(line := all_wait()) == 4 and line)
    before = db.put("mark", "")
    assert [all_wait() for _ in range(3)] == [line] * 3
    assert db.put("mark", "") == before + 1
    adb.close()
    eventually(lambda: len(idle_workers(db)) == 1)


def test_a_loop_of_limited_waits_removes_the_place_of_a_killed_worker(db, start):
    killed = start(python("db.queue('jobs').take()"))
    eventually(lambda: idle_workers(db))
    killed.kill()
    wait_in_vain(db)
    jobs = pushed(db, "work")

    def take():
        with contextlib.suppress(distdb.Empty), jobs.take(wait=0.02) as item:
            return item.text

    assert eventually(take) == "work"
    assert idle_workers(db) == []


def test_an_exit_gives_up_the_place_in_line(db, start):
    program = start(
        python("""
        try:
            db.queue("jobs").take(wait=0.02)
        except distdb.Empty:
            print(len(db.list("queue/jobs/sleep/")))
        """)
    )
    assert program.finish() == (0, "1\n", "")
    eventually(lambda: not idle_workers(db))


def test_a_worker_logs_a_failure_goes_on_and_is_stopped_while_idle(db, background, caplog):
    jobs = pushed(db, "bad", "1")
    worker = background(lambda: jobs.work(lambda item: int(item.text), ttl=LONG, tries=1))
    eventually(lambda: idle_workers(db))
    assert (items(db), items(db, "jobs.failed")) == ([], ["bad"])
    jobs.stop()
    assert worker.result(PATIENCE) is None
    eventually(lambda: not idle_workers(db))
    [record] = failures(caplog)
    assert (record.name, record.exc_info[0]) == ("distdb", ValueError)
    assert record.getMessage() == "item 000000000001 of the queue jobs failed, in attempt 1 of 1"


def test_a_workers_failure_reaches_stderr_if_logging_is_not_configured(db, start):
    pushed(db, "bad")
    program = start(python("jobs = db.queue('jobs'); jobs.work(lambda item: jobs.stop() or 1 / 0)"))
    code, _, errors = program.finish()
    assert (code, errors.count("ZeroDivisionError")) == (0, 1)


def test_a_plain_take_logs_its_failed_items(db, caplog):
    jobs = pushed(db, "a", "b")
    with pytest.raises(KeyError), jobs.take(retry_after=DAY):
        raise KeyError
    jobs.take().fail()
    ids = [record.getMessage().split()[1] for record in failures(caplog)]
    assert ids == ["000000000001", "000000000002"]


def test_a_worker_pauses_after_many_failures_and_then_takes_the_least_tried_item(db):
    jobs = pushed(db, "a", "b", "good")
    began = []

    def handle(item):
        began.append((item.text, time.monotonic()))
        if item.text != "good":
            raise ConnectionError
        jobs.stop()

    jobs.work(handle, ttl=LONG, tries=4, retry_after=0)
    texts, times = zip(*began)
    assert texts == (*"aaaabb", "good")
    assert times[-1] - times[0] >= 6 + 2


def test_a_worker_goes_on_after_it_has_lost_an_item(db, node):
    jobs = pushed(db, "lost", "last")

    def handle(item):
        if item.text == "lost":
            db.call("lease_revoke", lease=item.lease)
            node.ctl("queue", "take", "jobs", "--", "true")
        else:
            jobs.stop()

    jobs.work(handle, ttl=LONG)
    assert items(db) == []


def test_a_stop_before_the_start_is_not_lost(db):
    jobs = pushed(db, "work")
    jobs.stop()
    jobs.work(print)
    assert items(db) == ["work"]


def test_a_signal_handler_stops_a_worker_after_its_item(db, start):
    pushed(db, "first", "second")
    program = start(
        python("""
        jobs = db.queue("jobs")
        signal.signal(signal.SIGTERM, lambda *_: jobs.stop())
        jobs.work(lambda item: (signal.raise_signal(signal.SIGTERM), print(item.text)))
        """)
    )
    assert program.finish() == (0, "first\n", "")
    assert items(db) == ["second"]


def test_ctrl_c_ends_an_idle_worker_and_its_place(db, start):
    program = start(python("db.queue('jobs').work(print)"))
    eventually(lambda: idle_workers(db))
    program.process.send_signal(signal.SIGINT)
    assert program.finish()[0] == -signal.SIGINT
    assert idle_workers(db) == []


def test_workers_in_asyncio_share_a_queue_and_one_stop(db, adb):
    pushed(db, "bad", *"123")
    jobs = adb.queue("jobs")

    async def handle(item):
        if await adb.incr("sum", int(item.text)) == 6:
            jobs.stop()

    async def main():
        await asyncio.gather(*(jobs.work(handle, ttl=LONG, retry_after=DAY) for _ in range(3)))

    asyncio.run(main())
    assert items(db) == ["bad"]


@pytest.mark.skipif(sys.version_info < (3, 11), reason="a task has no method cancelling")
def test_only_its_own_cancellation_ends_a_worker(db, adb):
    pushed(db, "awaits a cancelled task", "cancels the worker")

    async def handle(item):
        inner = asyncio.create_task(asyncio.Event().wait())
        (inner if item.text.startswith("awaits") else asyncio.current_task()).cancel()
        await inner

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(adb.queue("jobs").work(handle, ttl=LONG, tries=1))
    assert items(db, "jobs.failed") == ["awaits a cancelled task"]
    assert items(db) == ["cancels the worker"]


def test_a_handler_that_would_not_run_completes_no_item(db):
    jobs = pushed(db, "work")

    async def handle(_item):
        pass

    for handler in (handle, None):
        with pytest.raises(TypeError):
            jobs.work(handler)
    jobs.work(lambda item: jobs.stop() or handle(item))
    assert items(db) == ["work"]
