"""A prefix that the user may read only in part, and other keys that a read leaves out."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

import distdb
from nodes import PATIENCE, Node, eventually

PARTIAL = distdb.Omitted(forbidden=True)
ADVICE = 'whole prefix "app/".*access allow role:web/[^ ]+ read app/'


def test_the_blocking_client_reads_a_part_only_if_that_is_accepted(agent: Path) -> None:
    with distdb.Client(agent, timeout=PATIENCE) as db:
        for read in (db.list, db.watch, db.follow):
            with pytest.raises(distdb.Denied, match=ADVICE):
                read(prefix="app/")
        assert db.list("app/web/").omitted == distdb.Omitted()
        assert db.call("list", prefix="app/")["count"] == 1

        entries = db.list("app/", partial=True)
        assert ([entry.key for entry in entries], entries.omitted) == (["app/web/port"], PARTIAL)
        with db.watch(prefix="app/", start=1, partial=True) as watch:
            assert (watch.omitted, next(watch).key) == (PARTIAL, "app/web/port")
        with db.follow("app/", partial=True) as follower:
            assert (list(follower), follower.snapshot().omitted) == (["app/web/port"], PARTIAL)


def test_the_asyncio_client_reads_a_part_only_if_that_is_accepted(agent: Path) -> None:
    async def main(db: distdb.aio.Client) -> None:
        for read in (db.list, db.watch, db.follow):
            with pytest.raises(distdb.Denied, match=ADVICE):
                await read(prefix="app/")

        entries = await db.list("app/", partial=True)
        assert ([entry.key for entry in entries], entries.omitted) == (["app/web/port"], PARTIAL)
        async with db.watch(prefix="app/", start=1, partial=True) as watch:
            changes = await watch.next_changes(PATIENCE)
            assert (watch.omitted, changes.events[0].key) == (PARTIAL, "app/web/port")
        async with db.follow("app/", partial=True) as follower:
            assert (list(follower), follower.snapshot().omitted) == (["app/web/port"], PARTIAL)

    db = distdb.aio.Client(agent, timeout=PATIENCE)
    asyncio.run(main(db))
    db.close()


def test_losing_a_part_ends_a_watch_and_shrinks_a_follower(node: Node, agent: Path) -> None:
    node.ctl("access", "allow", "role:web", "read", "app/")
    db = distdb.Client(agent, timeout=PATIENCE)
    with db, db.watch(prefix="app/") as watch, db.follow("app/") as follower:
        assert len(follower) == 2
        node.ctl("access", "remove", "role:web", "read", "app/")
        with pytest.raises(distdb.Denied, match=ADVICE):
            watch.next_changes(PATIENCE)
        eventually(lambda: follower.snapshot().omitted == PARTIAL)
        assert list(follower) == ["app/web/port"]


def test_binary_keys_and_other_modes_are_fields(node: Node, db: distdb.Client) -> None:
    revision = db.put("app/text", "v")
    with db.watch(prefix="app/") as watch, db.follow("app/") as follower:
        node.ctl("put", "--binary", r"app/\xff", "v")
        assert db.list("app/").omitted == distdb.Omitted(binary=1)
        eventually(lambda: watch.omitted == follower.snapshot().omitted == distdb.Omitted(binary=1))
    node.ctl("mode", "set", "app/fast/", "causal")
    assert db.list("app/", at=revision).omitted == distdb.Omitted(other_modes=True)
