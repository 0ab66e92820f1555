"""Ctrl-C, forks and exits, in programs of their own."""

import signal

import pytest

from nodes import PATIENCE, eventually, python

# A lease that a program leaks must outlast the test.
LONG = 10 * PATIENCE


@pytest.mark.parametrize(
    "wait",
    [f"db.lock('job', {LONG})", f"asyncio.run(distdb.aio.Client().lock('job', {LONG}))"],
    ids=["blocking", "asyncio"],
)
def test_ctrl_c_ends_the_wait_for_a_lock_and_leaves_its_queue(db, node, start, wait):
    with db.lock("job"):
        program = start(
            python(f"""
            try:
                {wait}
            except KeyboardInterrupt:
                print("interrupted")
                sys.stdin.read()
            """)
        )
        eventually(lambda: node.claims("job") == 2)
        program.process.send_signal(signal.SIGINT)
        assert program.line() == "interrupted"
        eventually(lambda: node.claims("job") == 1)


def test_ctrl_c_ends_a_program_that_watches_under_a_lock(node, start):
    program = start(
        python(f"""
        with db.lock("job", {LONG}), db.watch("a") as watch:
            print("watching")
            next(watch)
        """)
    )
    assert program.line() == "watching"
    program.process.send_signal(signal.SIGINT)
    status, _, errors = program.finish()
    assert (status, errors.splitlines()[-1]) == (-signal.SIGINT, "KeyboardInterrupt")
    assert node.claims("job") == 0


def test_a_blocked_signal_waits_for_the_program(start):
    program = start(
        python("""
        with db.register("web", "192.0.2.1:80"):
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
            os.kill(os.getpid(), signal.SIGTERM)
            print(signal.sigwait([signal.SIGTERM]) == signal.SIGTERM)
        """)
    )
    assert program.finish() == (0, "True\n", "")


def test_an_exit_releases_what_is_held_and_prints_nothing(db, node, start):
    program = start(
        python(f"""
        lock = db.lock("job", {LONG})
        watch = db.watch("a")

        def work():
            with db.lock("other", {LONG}), db.watch("a") as watch:
                is_working.set()
                next(watch)

        is_working = threading.Event()
        threading.Thread(target=work, daemon=True).start()
        threading.Thread(target=db.lock, args=("job", {LONG}), daemon=True).start()
        is_working.wait()
        sys.stdin.read()
        """)
    )
    eventually(lambda: node.claims("job") == 2)
    assert program.finish() == (0, "", "")
    assert db.call("lease_list")["leases"] == []


@pytest.mark.parametrize(
    "work", ["flags['a']", "flags.snapshot()", "db.queue('')", "distdb.Client(path)"]
)
def test_an_exit_does_not_crash_in_a_busy_daemon_thread(node, start, work):
    program = start(
        python(f"""
        import contextlib, pathlib
        db.put("a", "1")
        flags, path, lock = db.follow("a"), pathlib.Path("a"), db.lock("job", {LONG})

        def work():
            started.wait()
            while True:
                with contextlib.suppress(distdb.Invalid):
                    {work}

        started = threading.Barrier(9)
        for _ in range(8):
            threading.Thread(target=work, daemon=True).start()
        started.wait()
        db.get("a")
        """)
    )
    assert program.finish() == (0, "", "")
    assert node.claims("job") == 0


def test_ctrl_c_returns_the_item_of_a_daemon_thread_uncounted(db, start):
    db.queue("jobs").push("work")
    program = start(
        python(f"""
        def work():
            with db.queue("jobs").take(ttl={LONG}):
                is_working.set()
                threading.Event().wait()

        is_working = threading.Event()
        threading.Thread(target=work, daemon=True).start()
        is_working.wait()
        signal.raise_signal(signal.SIGINT)
        """)
    )
    assert program.finish()[0] == -signal.SIGINT
    with db.queue("jobs").take(wait=PATIENCE) as item:
        assert item.attempt == 1


def test_an_exit_handler_still_has_its_lock(start):
    program = start(
        [
            *python("")[:-1],
            "import atexit\n"
            "atexit.register(lambda: print(lock.is_held(), db.leader('job')))\n"
            "import distdb\n"
            f"db = distdb.Client(timeout={PATIENCE})\n"
            f"lock = db.elect('job', 'me', {LONG})",
        ]
    )
    assert program.finish() == (0, "True b'me'\n", "")


def test_an_exit_does_not_wait_for_a_node_that_is_down(node, start):
    program = start(python(f"lock = db.lock('job', {LONG}); print('held'); sys.stdin.read()"))
    assert program.line() == "held"
    node.kill()
    assert program.finish() == (0, "", "")


def test_forked_children_use_the_parents_clients_with_their_own_request_ids(db, start):
    program = start(
        python(f"""
        adb = distdb.aio.Client(timeout={PATIENCE})

        def count():
            for _ in range(10):
                db.incr("count")
                asyncio.run(adb.incr("count"))

        count()
        for _ in range(3):
            if os.fork() == 0:
                count()
                sys.exit()
        count()
        print([os.wait()[1] for _ in range(3)])
        """)
    )
    assert program.finish() == (0, "[0, 0, 0]\n", "")
    assert db.get("count").text == "100"


def test_a_child_does_not_release_its_parents_lock(start):
    program = start(
        python(f"""
        with db.elect("job", "parent", {LONG}) as lock, db.watch("a") as watch:
            if os.fork() == 0:
                print(lock.is_held())
                try:
                    next(watch)
                except distdb.Error as error:
                    print(error.code)
                sys.exit()
            os.wait()
            db.put("a", "1")
            print(lock.is_held(), db.leader("job"), next(watch).text)
        """)
    )
    assert program.finish() == (0, "False\ninherited\nTrue b'parent' 1\n", "")


def test_a_child_does_not_renew_its_parents_lock(db, start):
    program = start(
        python("""
        lock = db.lock("job", 2)
        if os.fork() == 0:
            db.get("a")
            print("forked")
        sys.stdin.read()
        """)
    )
    assert program.line() == "forked"
    program.process.kill()
    db.lock("job", wait=PATIENCE).release()


def test_an_inherited_follower_and_queue_work_in_the_child(start):
    program = start(
        python(f"""
        flags = db.follow("flags/")
        jobs = db.queue("jobs")
        if os.fork() == 0:
            db.put("flags/a", "on")
            while "flags/a" not in flags:
                assert flags.wait_changed({PATIENCE})
            jobs.push(flags["flags/a"].value)
            sys.exit()
        with jobs.take() as item:
            print(item.text, os.wait()[1])
        """)
    )
    assert program.finish() == (0, "on 0\n", "")
