"""Reading settings from a follower, which may be shared, or start during an outage."""

import asyncio
import json

import pytest

import distdb
from distdb import Op
from nodes import PATIENCE, eventually, python

NUMBERS = ["10", " 7\n", "-2.5", "1e3", "1_000", "0x10", "010", ".5", "00", "0.0", "Yes", "OFF"]
FLAGS = [*NUMBERS, "true", "on\n", "false", "no", "null", "~", "[]", "{}", ""]


@pytest.mark.parametrize(
    ("method", "values", "expression"),
    [("flag", FLAGS, "(true if key('%s') else false)"), ("number", NUMBERS, "(key('%s') * 1)")],
)
def test_a_setting_has_the_spellings_of_jinja(db, node, tmp_path, method, values, expression):
    keys = [f"app/{index}" for index in range(len(values))]
    db.txn(then=[Op.put(key, value) for key, value in zip(keys, values)])
    template = tmp_path / "template"
    template.write_text("".join("{{ " + expression % key + " | to_json }}\n" for key in keys))
    rendered = node.ctl("render", "--jinja", template, "-", "--once").splitlines()
    with db.follow("app/") as settings:
        read = [getattr(settings, method)(key, "default") for key in keys]
    assert [repr(value) for value in read] == [repr(json.loads(line)) for line in rendered]


def test_text_and_json_are_decoded(db):
    db.put("app/a", '\ufeff{"n": [1, null]}\n')
    db.put("app/null", "null")
    with db.follow("app/") as settings:
        assert settings.text("app/null", "default") == "null"
        assert settings.json("app/a") == {"n": [1, None]}
        assert settings.json("app/null", "default") is None


@pytest.mark.parametrize(
    ("method", "value"), [("text", b"\xff"), ("flag", "flase"), ("number", "nan"), ("json", "NaN")]
)
def test_a_missing_or_unusable_setting_gives_the_default(db, caplog, method, value):
    db.put("app/bad", value)
    with db.follow("app/") as settings:
        for key in ("app/missing", "app/bad", "app/bad"):
            assert getattr(settings, method)(key, default="default") == "default"
    assert len([message for message in caplog.messages if "'app/" in message]) == 1


def test_testing_an_entry_that_spells_false_warns(db):
    db.txn(then=[Op.put("flags/x", "false"), Op.put("flags/y", "on"), Op.put("flags/marker", "")])
    with db.follow("flags/") as flags:
        with pytest.warns(UserWarning, match=r"flag\(") as warned:
            assert flags.get("flags/x")
        assert warned[0].filename == __file__
        assert flags.get("flags/y")
        assert flags.get("flags/marker")
        assert flags.flag("flags/x", True) is False


def test_a_follower_without_a_wait_starts_during_an_outage(db, node):
    db.put("flags/x", "on")
    node.kill()
    with db.follow("flags/", wait=0) as flags:
        assert not flags.is_current()
        assert not flags.flag("flags/x")
        with pytest.raises(distdb.Unavailable):
            flags.check()
        node.start()
        while not flags.is_current():
            assert flags.wait_changed(PATIENCE)
        assert flags.flag("flags/x")


def test_a_refusal_after_the_wait_is_reported_by_check(db, node):
    def is_refused(follower):
        with pytest.raises(distdb.Error) as raised:
            follower.check()
        return raised.value.code == "mode_mismatch"

    node.ctl("mode", "set", "cache/", "causal")
    with pytest.raises(distdb.Invalid):
        db.follow("cache/", wait=PATIENCE)
    with db.follow("cache/", wait=0) as cache:
        eventually(lambda: is_refused(cache))


def test_each_thread_that_shares_a_follower_gets_each_change(db, background):
    def wait_for_last(flags):
        # A thread gets each change since its first call.
        flags.wait_changed(0)
        while flags.number("flags/n") != 20:
            assert flags.wait_changed(PATIENCE)

    with db.follow("flags/") as flags:
        threads = [background(wait_for_last, flags) for _ in range(16)]
        for _ in range(20):
            db.incr("flags/n")
        for thread in threads:
            thread.result(2 * PATIENCE)


def test_tasks_share_a_follower_and_a_watch_that_nobody_has_awaited(adb):
    async def main():
        async with adb.follow("flags/") as flags:
            watch = adb.watch(prefix="flags/")
            changes = [asyncio.create_task(flags.wait_changed(PATIENCE)) for _ in range(50)]
            events = [asyncio.create_task(watch.__anext__()) for _ in range(50)]
            await adb.txn(then=[Op.put(f"flags/{n}", "1") for n in range(50)])
            assert all(await asyncio.gather(*changes))
            assert len({event.key for event in await asyncio.gather(*events)}) == 50
            watch.close()

    asyncio.run(main())


def test_a_task_that_waits_through_new_tasks_gets_a_change_that_another_has_got(adb):
    async def wait_in_a_new_task(flags, timeout):
        return await asyncio.create_task(flags.wait_changed(timeout))

    async def main():
        async with adb.follow("flags/") as flags:
            await wait_in_a_new_task(flags, 0)
            await adb.put("flags/x", "on")
            assert await asyncio.create_task(wait_in_a_new_task(flags, PATIENCE))
            assert await wait_in_a_new_task(flags, PATIENCE)

    asyncio.run(main())


def test_a_fork_during_updates_and_an_outage_inherits_a_consistent_copy(start):
    program = start(
        python(f"""
        def write():
            for round in range(1_000_000):
                db.txn(then=[distdb.Op.put(f"app/{{n}}", str(round)) for n in range(100)])

        # The children can't reach the node.
        link = os.environ["DISTDB_SOCKET"] + ".link"
        os.symlink(os.environ["DISTDB_SOCKET"], link)
        copy = distdb.Client(link, timeout={PATIENCE}).follow("app/")
        threading.Thread(target=write, daemon=True).start()
        while not copy:
            copy.wait_changed()
        os.unlink(link)
        for _ in range(20):
            copy.wait_changed(0.1)
            if os.fork() == 0:
                values = [entry.value for entry in copy.values()]
                os._exit((len(values), len(set(values)), copy.is_current()) != (100, 1, False))
        print({{os.wait()[1] for _ in range(20)}})
        """)
    )
    assert program.finish() == (0, "{0}\n", "")
