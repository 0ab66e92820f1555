"""Inside `with`, the thing is held; and what becomes of a guard that nothing refers to."""

import asyncio
import contextlib
import contextvars
import math

import pytest

import distdb
from nodes import PATIENCE, SLOWNESS, eventually, python

# No lease may expire during a test.
LONG = 10 * PATIENCE

GUARDS = {
    "db.lock": lambda db: db.lock("job", LONG),
    "db.lease": lambda db: db.lease(LONG),
    "db.once": lambda db: db.once("job", LONG, LONG),
    "db.register": lambda db: db.register("web", "192.0.2.1:80"),
    "queue.take": lambda db: db.queue("jobs").take(ttl=LONG),
}


def enter(guard):
    with guard:
        pytest.fail("the block has run")


@pytest.mark.parametrize("call", GUARDS)
def test_a_guard_serves_only_one_block(db, background, call):
    db.queue("jobs").push("work")
    guard = GUARDS[call](db)
    with guard:
        assert f"write `with {call}(...)`" in str(background(enter, guard).exception(PATIENCE))
        assert guard.is_held()
    with pytest.raises(distdb.Closed, match=f"write `with {call}"):
        enter(guard)


def test_a_call_of_the_asyncio_client_serves_only_one_block(adb):
    async def enter_async(guard):
        with pytest.raises(distdb.Error, match=r"with db\.lock"):
            async with guard:
                pytest.fail("the block has run")

    async def main():
        call = adb.lock("job", LONG)
        async with call as lock:
            await asyncio.gather(enter_async(call), enter_async(lock))
            assert lock.is_held()
        await asyncio.gather(enter_async(call), enter_async(lock))

    asyncio.run(main())


@pytest.mark.parametrize(
    ("outer", "inner"),
    [
        (lambda db: db.lock("job"), lambda db: db.lock("job")),
        (lambda db: db.lock("job"), lambda db: db.lock("job", wait=math.inf)),
        (lambda db: db.lock("job"), lambda db: db.lock("job", shared=True)),
        (lambda db: db.lock("job", shared=True), lambda db: db.elect("job", "me")),
        (lambda db: db.lock("job", slots=1), lambda db: db.lock("job", slots=1)),
        (lambda db: db.once("job", LONG), lambda db: db.once("job", LONG)),
    ],
)
def test_a_wait_inside_the_own_block_raises(db, adb, node, outer, inner):
    with_other_sockets = distdb.Client([node.socket, node.socket], timeout=PATIENCE)

    async def main():
        async with outer(adb):
            with pytest.raises(distdb.Error, match="not reentrant"):
                await inner(adb)

    with contextlib.suppress(KeyError), outer(db):
        for client in (db, with_other_sockets):
            with pytest.raises(distdb.Error, match="not reentrant") as raised:
                inner(client)
            assert raised.value.code == "deadlock"
        # So a run of `once` does not count as done.
        raise KeyError
    asyncio.run(main())


def test_a_wait_that_can_end_is_allowed_inside_a_block(db, start_node):
    other_cluster = distdb.Client(start_node("other", "--bootstrap").socket, timeout=PATIENCE)
    with db.lock("job") as lock:
        with pytest.raises(distdb.Busy):
            db.lock("job", wait=0)
        other_cluster.lock("job").release()
        lock.release()
        with db.lock("job", shared=True), db.lock("job", shared=True) as second:
            assert second.is_held()


def test_another_task_may_wait_unless_it_blocks_the_holders_loop(db, adb, node):
    async def block_the_loop():
        with pytest.raises(distdb.Error, match="not reentrant"):
            db.lock("job")

    async def main():
        async with adb.lock("job", LONG):
            await contextvars.Context().run(asyncio.create_task, block_the_loop())
            waiting = asyncio.create_task(adb.lock("job", LONG))
            await asyncio.sleep(0)
            eventually(lambda: node.claims("job") == 2)
        await (await waiting).release()

    asyncio.run(main())


def test_a_pooled_thread_may_wait_for_the_block_of_an_earlier_request(db, node, background):
    def release(lock):
        eventually(lambda: node.claims("job") == 2)
        lock.__exit__(None, None, None)

    released = background(release, contextvars.copy_context().run(db.lock("job", LONG).__enter__))
    db.lock("job").release()
    released.result(PATIENCE)


def test_a_registration_without_a_reference_lasts_until_the_exit(db, start):
    program = start(
        python(f"""
        import gc
        db.register("web", "192.0.2.1:80", ttl={LONG})
        gc.collect()
        db.register("db", "192.0.2.1:5432").release()
        print("registered")
        sys.stdin.read()
        """)
    )
    assert program.line() == "registered"
    assert [entry.key for entry in db.list("services/")] == ["services/web/node1"]
    assert program.finish() == (0, "", "")
    assert db.list("services/") == []


def test_a_registration_replaces_that_of_its_instance_without_a_gap(db, start_node):
    other_cluster = distdb.Client(start_node("other", "--bootstrap").socket, timeout=PATIENCE)
    with other_cluster.register("web", "192.0.2.9:80", "node1") as elsewhere:
        with db.watch(prefix="services/") as watch:
            old = db.register("web", "192.0.2.1:80", ttl=LONG)
            with db.register("web", "192.0.2.2:80", "node1", ttl=LONG):
                assert not old.is_held()
                eventually(lambda: len(db.call("lease_list")["leases"]) == 1)
            texts = [watch.next(PATIENCE).text for _ in range(3)]
        assert texts == ["192.0.2.1:80", "192.0.2.2:80", None]
        assert elsewhere.is_held()


def test_a_collected_lease_expires_instead_of_being_revoked(db):
    db.put("long", "1", lease=db.lease(LONG))
    db.put("short", "1", lease=db.lease(3 * SLOWNESS))
    eventually(lambda: db.get("short") is None)
    assert db.get("long") is not None


def test_an_exit_revokes_only_the_leases_that_are_still_in_use(db, start):
    program = start(
        python(f"""
        lease = db.lease({LONG})
        db.put("kept", "1", lease=lease)
        db.put("collected", "1", lease=db.lease({LONG}))
        """)
    )
    assert program.finish() == (0, "", "")
    assert [entry.key for entry in db.list()] == ["collected"]
