"""Writes are fenced by the enclosing `with` blocks, and by the job that runs the program."""

import asyncio
import contextlib
import json
import os
import signal

import pytest

import distdb
from distdb import Op
from nodes import PATIENCE, eventually, python

# No lease may expire during a test.
LONG = 10 * PATIENCE

WRITES = {
    "put": lambda db, **fence: db.put("app/k", "late", **fence),
    "put once": lambda db, **fence: db.put("app/k", "late", once="id", **fence),
    "swap": lambda db, **fence: db.swap("app/k", "late", **fence),
    "delete": lambda db, **fence: db.delete("app/k", **fence),
    "delete_prefix": lambda db, **fence: db.delete_prefix("app/", **fence),
    "delete_range": lambda db, **fence: db.delete_range("app/a", "app/z", **fence),
    "delete_all": lambda db, **fence: db.delete_all(**fence),
    "incr": lambda db, **fence: db.incr("n", **fence),
    "txn": lambda db, **fence: db.txn(then=[Op.put("app/k", "late")], **fence),
    "push": lambda db, **fence: db.queue("other").push("late", **fence),
    "call": lambda db, **fence: db.call("put", key="app/k", value="late", **fence),
}

# For each kind of guard: how a program gets it, and the name of its lock.
GUARDS = {
    "lock": (lambda db: db.lock("job", LONG), "job"),
    "elect": (lambda db: db.elect("job", "me", LONG), "job"),
    "once": (lambda db: db.once("job", LONG, LONG), "once/job"),
    "item": (lambda db: db.queue("job").take(ttl=LONG), "job"),
}


def take_over(node, lease, lock="job"):
    """Ends a holder's lease, and lets the next holder of the lock write app/k."""
    node.ctl("lease", "revoke", lease)
    node.ctl("lock", lock, "--", *node.command("put", "app/k", "next"))


def is_fenced(write, *arguments, **keywords):
    try:
        write(*arguments, **keywords)
    except distdb.Fenced as error:
        return error.applied == "no"
    return False


@contextlib.contextmanager
def lost(guard):
    """Enters a guard that the test is going to lose."""
    with contextlib.suppress(distdb.LeaseLost), guard:
        yield guard
        guard.release()


@pytest.mark.parametrize("kind", GUARDS)
def test_a_block_fences_each_write_of_both_clients(db, adb, node, kind):
    get, lock = GUARDS[kind]
    db.queue("job").push("item")
    with lost(get(db)) as guard:
        db.put("app/k", "first")
        take_over(node, guard.lease, lock)
        revision = db.list().revision
        for name, write in WRITES.items():
            assert is_fenced(write, db), name
            assert is_fenced(asyncio.run, write(adb)), name
        assert db.list().revision == revision
    assert db.put("app/k", "after the block") > revision


def test_the_argument_fence_replaces_the_lock_or_opts_out(db, node):
    other = db.lock("other", LONG)
    with lost(db.lock("job", LONG)) as lock:
        take_over(node, lock.lease)
        for name, write in WRITES.items():
            assert not is_fenced(write, db, fence=None), name
            assert not is_fenced(write, db, fence=other.token), name
    # The cluster answers a repeat with `once` before it looks at the token.
    late = {name for name, write in WRITES.items() if not is_fenced(write, db, fence=lock.token)}
    assert late == {"put once"}
    other.release()


def test_the_next_holder_can_repeat_a_write_with_once(db):
    revisions = set()
    for _ in range(2):
        with db.lock("job") as lock:
            revisions.add(db.put("k", "v", once="id"))
            revisions.add(db.put("k", "v", once="id", fence=lock.token))
    assert revisions == {db.put("k", "v", once="id")}


def test_the_innermost_lock_and_the_item_must_both_hold(db, node):
    queue = db.queue("job")
    queue.push("item")
    with lost(db.lock("job", LONG)) as outer, lost(queue.take(ttl=LONG)) as item:
        take_over(node, outer.lease)
        assert is_fenced(db.incr, "n")
        with db.lock("inner", LONG) as inner:
            assert db.incr("n") == 1
            node.ctl("lease", "revoke", item.lease)
            assert is_fenced(db.incr, "n")
            assert is_fenced(db.put, "k", "v", fence=inner.token)


def test_outcomes_registrations_and_other_modes_are_not_fenced(db, node):
    node.ctl("mode", "set", "causal/", "causal")
    queue = db.queue("job")
    for value in ("done", "failed"):
        queue.push(value)
    done = queue.take(ttl=LONG)
    failed = queue.take(ttl=LONG, tries=1)
    with lost(db.lock("job", LONG)) as lock:
        take_over(node, lock.lease)
        done.complete()
        failed.fail()
        db.once("report", LONG).complete()
        db.put("causal/k", "v")
        with db.register("web", "192.0.2.1:80") as registration:
            assert db.get(registration.key).text == "192.0.2.1:80"
    assert node.ctl("queue", "list", "job") == ""
    with db.queue("job.failed").take(wait=0) as item:
        assert item.text == "failed"


def test_a_block_fences_only_the_clients_of_its_cluster(db, node, start_node):
    same = distdb.Client([node.socket, node.socket], timeout=PATIENCE)
    other = distdb.Client(start_node("other", "--bootstrap").socket, timeout=PATIENCE)
    with lost(db.lock("job", LONG)) as lock:
        take_over(node, lock.lease)
        assert is_fenced(same.incr, "n")
        assert other.incr("n") == 1


def test_other_clients_write_in_a_block_while_its_node_is_down(cluster, start_node):
    leader, _, ours = cluster
    same = distdb.Client(leader.socket, timeout=PATIENCE)
    other = distdb.Client(start_node("other", "--bootstrap").socket, timeout=PATIENCE)
    with lost(distdb.Client(ours.socket, timeout=PATIENCE).lock("job", LONG)) as lock:
        ours.kill()
        assert same.incr("n") == other.incr("n") == 1
        take_over(leader, lock.lease)
        assert is_fenced(same.incr, "n")
        assert other.incr("n") == 2
        ours.start()


def test_a_task_is_fenced_until_the_block_that_started_it_ends(adb, node):
    async def write_after(event):
        await event.wait()
        return await adb.incr("n")

    async def main():
        is_lost = asyncio.Event()
        has_ended = asyncio.Event()
        outside = asyncio.create_task(write_after(is_lost))
        with contextlib.suppress(distdb.LeaseLost):
            async with adb.lock("job", LONG) as lock:
                early = asyncio.create_task(write_after(is_lost))
                late = asyncio.create_task(write_after(has_ended))
                worker = asyncio.ensure_future(adb.queue("q").take(ttl=LONG))
                while not await adb.list("queue/q/"):
                    pass
                take_over(node, lock.lease)
                is_lost.set()
                with pytest.raises(distdb.Fenced):
                    await early
                assert await outside == 1
        has_ended.set()
        assert await late == 2
        await adb.queue("q").push("item")
        await (await worker).complete()

    asyncio.run(asyncio.wait_for(main(), PATIENCE))


def test_a_forked_child_is_not_fenced_by_its_parents_block(node, start):
    program = start(
        python(f"""
        with db.lock("job", {LONG}) as lock:
            print(lock.lease)
            input()
            if os.fork() == 0:
                print(db.incr("n"))
                os._exit(0)
            os.wait()
            db.incr("n")
        """)
    )
    take_over(node, program.line())
    program.process.stdin.write(b"\n")
    _, output, errors = program.finish()
    assert output == "1\n"
    assert errors.splitlines()[-1].startswith("distdb.Fenced")


# Prints its pid, and then writes for each line of the pipe in its argument.
WRITER = """
    lines = open(sys.argv[1])
    print(os.getpid())
    for line in lines:
        try:
            print(eval(line))
        except distdb.Fenced:
            print("fenced")
"""

JOBS = {
    "lock": ["lock", "job"],
    "queue": ["queue", "take", "job"],
}


@pytest.fixture
def start_job(db, node, start, tmp_path):
    """Runs WRITER in a job's shell script, and returns a function that lets it evaluate code."""
    pipe = tmp_path / "lines"
    os.mkfifo(pipe)
    db.queue("job").push("item")
    with open(pipe, "r+b", buffering=0) as lines:

        def start_job(job, script):
            words = [*JOBS[job], "--ttl", f"{LONG}s", "--", "sh", "-c", script, "sh"]
            program = start(node.command(*words, *python(WRITER), pipe))
            program.line()

            def evaluate(code):
                lines.write(code.encode() + b"\n")
                return program.line()

            return program, evaluate

        yield start_job


@pytest.mark.parametrize("job", JOBS)
def test_a_program_is_fenced_by_its_job_until_it_becomes_a_daemon(node, start_job, job):
    program, evaluate = start_job(job, '"$@"; exit')
    assert evaluate("db.incr('n')") == "1"
    # The holder must not stop its job.
    program.process.send_signal(signal.SIGSTOP)
    [held] = json.loads(node.ctl("call", "lease_list"))["result"]["leases"]
    take_over(node, held["lease"])
    assert evaluate("db.incr('n')") == "fenced"
    assert evaluate("asyncio.run(distdb.aio.Client().put('app/k', 'v', once='id'))") == "fenced"
    assert evaluate("db.incr('n', fence=None)") == "2"
    assert evaluate("os.setsid() or db.incr('n')") == "3"


@pytest.mark.parametrize("job", JOBS)
def test_a_program_that_outlives_its_job_is_free(db, node, start_job, job, tmp_path):
    script = f'"$@" & until [ -e {tmp_path}/end ]; do sleep 0.02; done'
    program, evaluate = start_job(job, script)
    assert evaluate("db.incr('n')") == "1"
    (tmp_path / "end").touch()
    eventually(lambda: program.process.poll() == 0)
    node.ctl("lock", "job", "--", "true")
    assert evaluate("db.incr('n')") == "2"
