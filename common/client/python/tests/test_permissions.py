"""The first refusal of each recipe names all the rules that it needs."""

import contextlib

import pytest

import distdb
from nodes import PATIENCE

TTL = 3_600


def run_once(db):
    with contextlib.suppress(distdb.AlreadyDone):
        db.once("n", 0.001, ttl=TTL).complete()


def test_one_hint_suffices_for_each_recipe(node, agent):
    with distdb.Client(agent, timeout=PATIENCE) as db:
        for rules, recipe in [
            ("lock job", lambda: db.lock("job", ttl=TTL).release()),
            ("read,write,lock once/n", lambda: run_once(db)),
            ("read,write services/web/", lambda: db.register("web", "a", ttl=TTL).release()),
            ("read,write queue/q/", lambda: db.queue("q").push("item")),
            ("read,write queue/q.failed/", lambda: db.queue("q").take(tries=1, ttl=TTL).fail()),
        ]:
            with pytest.raises(distdb.Denied, match=f"allow role:web/[^ ]+ {rules}$") as refusal:
                recipe()
            node.ctl(*str(refusal.value).rpartition("distdbctl ")[2].split())
            recipe()
            recipe()
        with pytest.raises(distdb.Denied):
            db.get("app/db/password")
