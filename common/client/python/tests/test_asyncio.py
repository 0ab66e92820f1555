"""What only the asyncio client does."""

import asyncio
import contextlib
import functools
import gc
import os

import pytest

import distdb
from nodes import PATIENCE, eventually

# A lease that a test leaks must outlast that test.
LONG = 10 * PATIENCE


def in_event_loop(test):
    @functools.wraps(test)
    def run(*arguments, **fixtures):
        asyncio.run(test(*arguments, **fixtures))

    return run


async def cancel(task):
    task.cancel()
    with pytest.raises(asyncio.CancelledError) as raised:
        await task
    # A program may keep the exception, and with it the frames of the task.
    return raised.value


@in_event_loop
async def test_many_requests_are_in_flight_at_once(adb):
    counts = await asyncio.gather(*(adb.incr("count") for _ in range(2000)))
    assert sorted(counts) == list(range(1, 2001))


@in_event_loop
async def test_an_error_is_raised_in_the_awaiting_task(adb):
    async with adb.lock("job"):
        with pytest.raises(distdb.Busy):
            await adb.lock("job", wait=0)


@in_event_loop
async def test_a_watch_is_awaited_entered_or_iterated(adb):
    awaited = await adb.watch(prefix="app/")
    async with adb.watch(prefix="app/") as entered:
        revision = await adb.put("app/a", "1")
        for watch in (awaited, entered, adb.watch(prefix="app/", start=revision)):
            async for event in watch:
                assert event.revision == revision
                break
    assert [event async for event in entered] == []


@in_event_loop
async def test_a_watch_that_is_not_awaited_sees_the_next_write(adb):
    for _ in range(200):
        with contextlib.closing(adb.watch("a")) as watch:
            revision = await adb.put("a", "1")
            assert (await asyncio.wait_for(watch.__anext__(), PATIENCE)).revision == revision


@in_event_loop
async def test_a_cancelled_read_of_a_watch_loses_no_event(adb, db):
    async with adb.watch("a") as watch:
        for _ in range(20):
            reading = asyncio.create_task(watch.next())
            await asyncio.sleep(0)
            # This blocks the loop, so the event arrives while the task is suspended.
            revision = db.put("a", "1")
            db.put("b", "1")
            await cancel(reading)
            assert (await watch.next(PATIENCE)).revision == revision


@in_event_loop
async def test_a_busy_watch_lets_other_tasks_run(adb):
    async with adb.watch(prefix="app/") as watch:
        await adb.txn(then=[distdb.Op.put(f"app/{n}", "1") for n in range(100)])
        await watch.next()
        other = asyncio.create_task(asyncio.sleep(0))
        for _ in range(99):
            await watch.next()
        assert other.done()


@in_event_loop
async def test_a_cancelled_wait_leaves_the_queue_of_the_lock(adb, node):
    async with adb.lock("job"):
        waiting = asyncio.create_task(adb.lock("job", LONG))
        await asyncio.sleep(0)
        eventually(lambda: node.claims("job") == 2)
        await cancel(waiting)
        eventually(lambda: node.claims("job") == 1)


@in_event_loop
@pytest.mark.parametrize("is_woken", [False, True])
async def test_a_cancellation_just_as_a_lock_is_granted_releases_it(adb, db, node, is_woken):
    with db.lock("job", LONG):
        waiting = asyncio.create_task(adb.elect("job", "me", LONG))
        await asyncio.sleep(0)
    # The loop is blocked, so the task can't receive the lock.
    eventually(lambda: db.leader("job") == b"me")
    assert node.claims("job") == 1
    if is_woken:
        # This task runs first in each turn. The first turn completes the other's future.
        await asyncio.sleep(0)
        await asyncio.sleep(0)
    kept = await cancel(waiting)
    async with adb.lock("job", wait=PATIENCE):
        assert kept is not None


@in_event_loop
async def test_a_cancellation_at_any_moment_leaves_no_lock_held(adb):
    async def hold():
        async with adb.lock("job", LONG):
            await adb.get("a")

    for step in range(100):
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(hold(), step / 10_000)
    async with adb.lock("job", wait=PATIENCE) as lock:
        assert lock.is_held()


@in_event_loop
async def test_a_cancellation_just_as_an_item_is_taken_uses_no_try(adb, db, node):
    jobs = adb.queue("jobs")
    await jobs.push("work")
    free = node.ctl("queue", "list", "jobs")
    with db.queue("jobs").take(ttl=LONG) as item:
        taking = asyncio.create_task(jobs.take(ttl=LONG))
        await asyncio.sleep(0)
        item.release()
    eventually(lambda: node.ctl("queue", "list", "jobs") != free)
    await cancel(taking)
    async with jobs.take(wait=PATIENCE) as item:
        assert item.attempt == 1


@in_event_loop
async def test_a_cancelled_worker_returns_its_item_uncounted(adb):
    jobs = adb.queue("jobs")
    await jobs.push("work")
    is_working = asyncio.Event()

    async def work():
        async with jobs.take(tries=1):
            is_working.set()
            await asyncio.Future()

    worker = asyncio.create_task(work())
    await is_working.wait()
    await cancel(worker)
    async with jobs.take(wait=PATIENCE) as item:
        assert item.attempt == 1


@in_event_loop
async def test_followers_registrations_and_runs_are_context_managers(adb):
    async with adb.follow("services/") as services:
        async with adb.register("web", "192.0.2.1:80") as registration:
            while registration.key not in services:
                assert await services.wait_changed(PATIENCE)
        assert await adb.get(registration.key) is None
    async with adb.once("report", 86_400):
        pass
    with pytest.raises(distdb.AlreadyDone):
        await adb.once("report", 86_400)


def test_a_client_serves_one_event_loop_after_another_and_leaks_no_descriptor(adb):
    def descriptors():
        gc.collect()
        return len(os.listdir("/proc/self/fd"))

    asyncio.run(adb.put("count", "0"))
    before = descriptors()
    assert [asyncio.run(adb.incr("count")) for _ in range(20)] == list(range(1, 21))
    eventually(lambda: descriptors() <= before)
