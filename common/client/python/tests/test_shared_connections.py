"""Leases and waiting locks share connections, and don't disturb each other there."""

import asyncio
import json
import signal
import time

import pytest

import distdb
from nodes import PATIENCE, SLOWNESS, eventually, python

# A lease that a test leaks must outlast that test.
LONG = 10 * PATIENCE
# A lease that a test must see renewed.
SHORT = 6 * SLOWNESS

WITH_FEW_DESCRIPTORS = f"""
        import resource, time

        LONG, SHORT = {LONG}, {SHORT}
        resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 1024))
        adb = distdb.aio.Client(timeout={PATIENCE})

        def descriptors():
            return len(os.listdir("/proc/self/fd"))

        async def until_claims(name, count):
            while (await adb.call("leader", name=name)).get("waiting", 0) + 1 != count:
                await asyncio.sleep(0.05)
"""


def test_1100_leases_and_waiters_take_at_most_ten_descriptors(start):
    source = """
        async def work():
            async with adb.lock("job", ttl=LONG) as lock:
                print(lock.token)

        async def main():
            before = descriptors()
            leases = await asyncio.gather(*[adb.lease(LONG) for _ in range(1100)])
            print("leased")
            queue = adb.queue("jobs")
            for _ in range(20):
                await queue.push("a")
            items = [await queue.take(ttl=LONG) for _ in range(20)]
            async with adb.lock("job", ttl=LONG):
                waiters = [asyncio.ensure_future(work()) for _ in range(1100)]
                await until_claims("job", 1101)
                # The waiters fill more than one connection, and hold up no other lock.
                await (await adb.lock("other")).release()
                print(descriptors() - before)
            await asyncio.gather(*waiters)
            await asyncio.gather(*[guard.release() for guard in leases + items])

        asyncio.run(main())
    """
    program = start(python(WITH_FEW_DESCRIPTORS + source))
    assert program.line() == "leased"
    assert int(program.line()) <= 10
    tokens = [int(program.line()) for _ in range(1100)]
    assert tokens == sorted(set(tokens))
    assert program.finish() == (0, "", "")


def test_leases_last_while_no_descriptor_is_free(start):
    source = """
        async def main():
            await adb.queue("jobs").push("a")
            guards = [await adb.lease(SHORT), await adb.lock("job", ttl=SHORT)]
            guards.append(await adb.queue("jobs").take(ttl=SHORT))
            resource.setrlimit(resource.RLIMIT_NOFILE, (0, 0))
            guards.append(await adb.lease(SHORT))
            print(await guards[-1].wait_lost(SHORT), [guard.is_held() for guard in guards])
            for guard in guards:
                await guard.release()

        asyncio.run(main())
    """
    program = start(python(WITH_FEW_DESCRIPTORS + source))
    assert program.finish() == (0, "None [True, True, True, True]\n", "")


def test_a_first_lease_lasts_without_a_descriptor_of_its_own(start):
    source = """
        async def main():
            await adb.put("a", "1")
            resource.setrlimit(resource.RLIMIT_NOFILE, (0, 0))
            async with adb.lease(SHORT) as lease:
                print(await lease.wait_lost(SHORT))

        asyncio.run(main())
    """
    assert start(python(WITH_FEW_DESCRIPTORS + source)).finish() == (0, "None\n", "")


def test_cancelled_waiters_leave_the_line_and_the_others_keep_their_order(adb, node):
    order = []

    async def work(number):
        async with adb.lock("job", ttl=LONG):
            order.append(number)

    async def until_claims(count):
        await asyncio.to_thread(eventually, lambda: node.claims("job") == count)

    async def main():
        waiters = []
        async with adb.lock("job", ttl=LONG):
            for number in range(6):
                waiters.append(asyncio.ensure_future(work(number)))
                await until_claims(number + 2)
            for waiter in waiters[::2]:
                waiter.cancel()
            await until_claims(4)
        await asyncio.wait_for(asyncio.gather(*waiters[1::2]), PATIENCE)

    asyncio.run(main())
    assert order == [1, 3, 5]
    assert node.claims("job") == 0


@pytest.mark.parametrize("failure", [signal.SIGKILL, signal.SIGSTOP], ids=["dies", "hangs"])
def test_leases_and_waiters_move_on_when_their_node_fails(cluster, background, failure):
    leader, follower, _ = cluster
    ttl = 3 * SHORT
    db = distdb.Client([follower.socket, leader.socket], timeout=PATIENCE)
    blocker = distdb.Client(leader.socket, timeout=PATIENCE).lock("job", ttl=LONG)
    leases = [db.lease(ttl) for _ in range(20)]
    waiting = [background(lambda: db.lock("job", shared=True, ttl=ttl)) for _ in range(5)]
    eventually(lambda: leader.claims("job") == 6)
    joined_by = leader.ctl("put", "mark", "1", "-o", "json")

    follower.process.send_signal(failure)
    expiry_without_renewal = time.monotonic() + ttl
    blocker.release()

    locks = [waiter.result(PATIENCE) for waiter in waiting]
    assert leases[-1].wait_lost(max(0, expiry_without_renewal - time.monotonic())) is None
    assert all(guard.is_held() for guard in leases + locks)
    # A waiter that had lost its lease would have joined the line again, with a later token.
    assert max(lock.token for lock in locks) < json.loads(joined_by)["revision"]
    for guard in leases + locks:
        guard.release()
    assert leader.claims("job") == 0


def test_a_lost_lease_ends_no_other(db, node):
    with db.lease(SHORT) as kept:
        revoked = db.lease(SHORT)
        node.ctl("lease", "revoke", revoked.id)
        assert isinstance(revoked.wait_lost(PATIENCE), distdb.LeaseLost)
        assert kept.wait_lost(SHORT) is None


def test_a_forked_child_renews_its_own_lease_beside_its_parents(start):
    source = f"""
        with db.lock("parent", ttl={SHORT}) as lock:
            if os.fork() == 0:
                with db.lock("child", ttl={SHORT}) as own:
                    print(own.wait_lost({SHORT}), lock.is_held())
                os._exit(0)
            os.wait()
            print(lock.is_held())
    """
    assert start(python(source)).finish() == (0, "None False\nTrue\n", "")
