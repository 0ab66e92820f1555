"""Reads, writes, transactions and their errors."""

import math
import pickle

import pytest

import distdb
from distdb import Compare, Op
from nodes import PATIENCE, SLOWNESS, eventually


def keys(entries):
    return [entry.key for entry in entries]


def test_a_key_is_put_read_and_deleted(db):
    assert db.get("a") is None
    revision = db.put("a", "grün")
    assert db.get("a") == distdb.Entry("a", "grün".encode(), revision, revision)
    assert db.get("a").text == "grün"
    assert db.swap("a", bytearray(b"2")) == "grün".encode()
    assert db.incr("a", -5) == -3
    assert db.delete("a") is True
    assert db.delete("a") is False


@pytest.mark.parametrize(
    "value",
    [bytes(range(256)), b"\x01" * 2**20, b"x" * 2**20, "a\u2028b".encode(), b""],
    ids=["binary", "text that comes as base64", "large", "line separator", "empty"],
)
def test_any_value_is_read_listed_and_watched_unchanged(db, value):
    with db.watch("a") as watch:
        db.put("a", value)
        assert next(watch).value == value
    assert db.get("a").value == value
    assert db.list("a")[0].value == value


def test_the_text_of_a_binary_value_is_an_error(db):
    db.put("a", b"\xff")
    with pytest.raises(UnicodeDecodeError):
        _ = db.get("a").text


def test_a_false_condition_raises_with_code_and_applied(db):
    revision = db.put("a", "1", if_absent=True)
    for condition in ({"if_absent": True}, {"if_revision": revision + 1}):
        with pytest.raises(distdb.ConditionFailed) as raised:
            db.put("a", "2", **condition)
        copy = pickle.loads(pickle.dumps(raised.value))
        assert (type(copy), copy.code) == (distdb.ConditionFailed, "condition_failed")
        assert copy.applied == "no"
    assert db.put("a", "2", if_revision=revision) > revision


def test_a_write_with_once_is_applied_once(db):
    assert db.put("a", "1", once="first") == db.put("a", "1", once="first")
    assert db.get("a").version == 1


def test_keys_go_with_their_lease_or_ttl(db):
    db.put("short", "1", ttl=1)
    with db.lease(PATIENCE) as lease:
        db.put("a", "1", lease=lease)
        db.put("b", "1", lease=lease.id)
        assert db.get("a").lease == lease.id
        assert 0 < lease.remaining() < PATIENCE
    assert keys(db.list(between=("a", "c"))) == []
    eventually(lambda: db.get("short") is None)


def test_lists_and_deletes_select_ranges(db):
    revisions = [db.put(key, key) for key in ("a/1", "a/2", "b", "c", "d")]
    assert keys(db.list("a/")) == ["a/1", "a/2"]
    assert db.list("a/").revision == revisions[-1]
    assert keys(db.list(between=("a/2", "c"))) == ["a/2", "b"]
    assert keys(db.list(at=revisions[0])) == ["a/1"]
    assert [entry.value for entry in db.list(limit=1, keys_only=True, stale=True)] == [b""]
    assert (db.delete_prefix("a/"), db.delete_range("b", "c"), db.delete_all()) == (2, 1, 2)


def test_a_transaction_applies_one_branch(db):
    db.put("color", "blue")
    switch = {
        "when": [Compare.value("color", "==", "blue"), Compare.absent("stop/").as_prefix()],
        "then": [Op.put("color", "green", previous=True), Op.incr("switches")],
        "otherwise": [Op.get("color"), Op.list("s"), Op.txn(then=[Op.delete("switches")])],
    }
    first = db.txn(**switch)
    assert first
    assert first.results == (b"blue", 1)
    second = db.txn(**switch)
    assert not second
    color, listed, nested = second.results
    assert (color.text, keys(listed), nested.results) == ("green", ["switches"], (1,))


@pytest.mark.parametrize(
    ("relation", "outcomes"),
    [("==", "010"), ("!=", "101"), ("<", "001"), ("<=", "011"), (">", "100"), (">=", "110")],
)
def test_each_relation_compares_as_in_python(db, relation, outcomes):
    db.put("a", "1")
    results = [db.txn(when=[Compare.version("a", relation, version)]) for version in (0, 1, 2)]
    assert "".join(str(int(result.succeeded)) for result in results) == outcomes


def test_a_raw_request_returns_its_result(db):
    assert db.call("put", key="a", value="1") == {"revision": db.get("a").mod_revision}
    assert db.call("status")["leader"] == "node1"


def test_bad_input_names_its_cause(db):
    for kind, cause, call in [
        (TypeError, "str or bytes, not int", lambda: db.put("a", 1)),
        (TypeError, "exactly one of", lambda: db.watch("a", prefix="b")),
        (TypeError, "a path", lambda: distdb.Client(7)),
        (ValueError, "seconds", lambda: db.lock("a", ttl=-1)),
        (ValueError, "seconds", lambda: db.lock("a", wait=math.nan)),
        (ValueError, "hexadecimal", lambda: db.put("a", "1", lease="mine")),
        (ValueError, "relation", lambda: Compare.value("a", "~", "1")),
        (distdb.Invalid, "empty", lambda: db.get("")),
        (distdb.Invalid, "every key", lambda: db.delete_prefix("")),
        (distdb.Invalid, "rain", lambda: db.call("rain")),
        (distdb.Invalid, "method watch", lambda: db.call("watch", prefix="a")),
    ]:
        with pytest.raises(kind, match=cause):
            call()


def test_an_infinite_time_is_no_limit(db):
    with db.with_timeout(math.inf).lock("a", wait=math.inf) as lock:
        assert lock.is_held()


def test_without_a_socket_the_environment_chooses_the_node(node, monkeypatch):
    node.ctl("put", "a", "1")
    monkeypatch.setenv("DISTDB_RUNTIME_DIR", str(node.folder / "run"))
    assert distdb.Client(timeout=PATIENCE).get("a").text == "1"


def test_the_first_request_waits_for_the_only_socket(node, monkeypatch, background):
    node.kill()
    node.socket.unlink()
    monkeypatch.setenv("DISTDB_RUNTIME_DIR", str(node.folder / "run"))
    client = distdb.Client(timeout=PATIENCE)
    with pytest.raises(distdb.Unavailable, match="no socket"):
        client.with_timeout(0.1).get("a")
    pushing = background(client.queue("jobs").push, "item")
    node.start()
    assert pushing.result(PATIENCE) == "000000000001"


def test_a_lock_fails_for_a_mistyped_socket(node):
    with pytest.raises(distdb.Unavailable):
        distdb.Client(node.folder / "mistyped", timeout=0.1).lock("a")


def test_a_lock_waits_out_an_outage_of_a_node_that_its_client_knows(node, db, background):
    db.get("a")
    node.kill()
    impatient = db.with_timeout(SLOWNESS)
    locking = background(impatient.lock, "a")
    for _ in range(2):
        with pytest.raises(distdb.Unavailable):
            impatient.get("a")
    node.start()
    locking.result(PATIENCE).release()


def test_a_failed_release_leaves_the_work_done(node):
    with distdb.Client(node.socket, timeout=SLOWNESS).lock(
        "a", ttl=PATIENCE, wait=PATIENCE
    ) as lock:
        node.kill()
    assert not lock.is_held()


def test_a_node_that_is_down_is_unavailable(db, node):
    node.kill()
    with pytest.raises(distdb.Unavailable) as raised:
        db.with_timeout(0.1).put("a", "1")
    assert (raised.value.code, raised.value.applied) == ("no_daemon", "no")


def test_threads_share_a_client(db, background):
    futures = [background(db.incr, "count") for _ in range(50)]
    assert sorted(future.result(PATIENCE) for future in futures) == list(range(1, 51))


def test_a_repeated_incr_or_txn_with_once_returns_the_first_result(db):
    assert [db.incr("n", once="a") for _ in range(2)] == [1, 1]
    first, repeat = (db.txn(then=[Op.incr("n"), Op.get("n")], once="b") for _ in range(2))
    assert first == repeat
    assert db.get("n").text == "2"
    with pytest.raises(distdb.Invalid):
        db.incr("n", once="")
