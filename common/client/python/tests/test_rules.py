"""Each rule about data gives the same result in both Python clients, and in distdbctl."""

import asyncio
import decimal
import inspect
import json
import shlex
import subprocess

import pytest

import distdb
from distdb import Compare, Op
from nodes import PACKAGE, PATIENCE

TABLE = json.loads((PACKAGE.parents[2] / "tests/tests/rules/table.json").read_text("utf-8"))
KEYS = TABLE["keys"]


def succeeds(call):
    async def run():
        result = call()
        if inspect.isawaitable(result):
            await result

    try:
        asyncio.run(run())
    except distdb.Error:
        return False
    return True


def run(node, *words, text=""):
    return subprocess.run(node.command(*words), input=text, text=True, capture_output=True)


def command_lines(kind, *operands):
    """Yields each way to write a row for distdbctl: its arguments, and its input."""
    quoted = [json.dumps(operand, ensure_ascii=False) for operand in operands]
    if kind in ("delete_prefix", "delete_range"):
        names = ["prefix"] if kind == "delete_prefix" else ["start", "end"]
        flags = [word for name, it in zip(names, operands) for word in (f"--{name}", it)]
        yield ["delete", *flags], ""
        yield ["batch"], shlex.join(["delete", *flags])
        yield ["txn"], "delete " + " ".join(f"--{name} {it}" for name, it in zip(names, quoted))
        of_etcdctl = f"{quoted[0]} --prefix" if kind == "delete_prefix" else " ".join(quoted)
        yield ["txn"], f'value("stock") = "10"\n\ndel {of_etcdctl}\n'
        step = {"op": "delete_range", **dict(zip(names, operands))}
        yield ["txn"], json.dumps({"op": "transact", "then": [step]})
        return
    sign = operands[0].replace("==", "=")
    text = f'if {kind}("stock") {sign} {quoted[1]} then delete stock'
    yield ["txn"], text
    yield ["batch"], shlex.join(["txn", text])
    if kind == "value":
        yield ["txn"], f'value("stock") {sign} {quoted[1]}\n\ndel stock\n'


def calls(client, kind, *operands):
    """Yields each way to write a row for a Python client."""
    if kind in ("delete_prefix", "delete_range"):
        yield lambda: getattr(client, kind)(*operands)
        yield lambda: client.txn(then=[Op.txn(then=[getattr(Op, kind)(*operands)])])
    else:
        compare = getattr(Compare, kind)("stock", *operands)
        yield lambda: client.txn(when=[compare], then=[Op.delete("stock")])


@pytest.fixture
def fill(node, db):
    node.ctl("mode", "set", "zone/", "causal")
    db.put(TABLE["causal_key"], "10")
    return lambda: db.txn(then=[Op.put(key, "10") for key in KEYS])


def test_each_rule_holds_for_each_client(node, db, adb, fill):
    def gone():
        left = {entry.key for entry in db.list("")}
        return [key for key in KEYS if key not in left]

    for row, expected in TABLE["rows"]:
        for words, text in command_lines(*row):
            fill()
            # A condition that does not hold has the exit code 3.
            is_refused = run(node, *words, text=text).returncode not in (0, 3)
            assert (is_refused, gone()) == (expected is None, expected or []), (words, text)
        for call in [*calls(db, *row), *calls(adb, *row)]:
            fill()
            assert (not succeeds(call), gone()) == (expected is None, expected or []), row


def test_a_revert_or_export_selects_what_a_deletion_does(node, db, fill, tmp_path):
    """Except that they read keys of other modes, or leave them alone."""
    before = db.put("other", "")
    fill()
    backup = str(tmp_path / "backup")
    node.ctl("backup", backup)
    for (kind, *operands), expected in TABLE["rows"]:
        if kind == "delete_prefix":
            flags, of_export = ["--prefix", *operands], operands
        elif kind == "delete_range" and not operands[0] < TABLE["causal_key"] < operands[1]:
            flags = of_export = ["--start", operands[0], "--end", operands[1]]
        else:
            continue
        for words in [["export", *of_export], ["backup", "export", backup, *flags]]:
            lines = run(node, *words).stdout.splitlines()
            exported = [json.loads(line)["key"] for line in lines[:-1]] if lines else None
            assert exported == expected, words
        has_reverted = run(node, "revert", *flags, str(before)).returncode == 0
        gone = [key for key in KEYS if db.get(key) is None]
        assert (has_reverted, gone) == (expected is not None, expected or []), flags
        fill()


def test_no_other_flag_lets_a_vague_prefix_pass(node, db, fill):
    before = str(db.put("other", ""))
    fill()
    bound = ["--start", "users/1/a"]
    step = {"op": "delete_range", "prefix": "users/1", "start": "users/1/a"}
    for words in [
        ["export", "", "--format", "env"],
        ["export", "/", "--format", "env"],
        ["export", "users/1", *bound],
        ["revert", "--prefix", "users/1", *bound, before],
        ["delete", "--prefix", "users/1", *bound],
        ["txn", json.dumps({"op": "transact", "then": [step]})],
    ]:
        refused = run(node, *words)
        assert (refused.returncode in (2, 65), refused.stdout) == (True, ""), words
    assert all(db.get(key) for key in KEYS)


def test_a_name_without_a_slash_is_a_folder_or_refused(node, db):
    for key in ["web/a", "web-admin/b"]:
        db.put(key, "1")
    environment = node.ctl("exec", "web", "--", "env").splitlines()
    assert "a=1" in environment
    assert not any(line.endswith("b=1") for line in environment)
    assert node.ctl("export", "web", "--format", "env").count("=") == 1

    def render(template, *flags):
        return run(node, "render", *flags, "/dev/stdin", "-", "--once", text=template)

    assert render("{{#each web}}{{key}}{{/each}}").stdout == "a"
    assert render('{{ keys("web" ~ "/") | join }}', "--jinja").stdout == "a"
    for argument in ['"web"', '"w" ~ "eb"']:
        refused = render(f"{{{{ keys({argument}) }}}}", "--jinja")
        assert (refused.returncode, refused.stdout) == (65, "")
        assert 'keys("web/")' in refused.stderr
    for words in [[], ["--dry-run"]]:
        assert node.status("mode", "set", "cache", "broadcast", *words) == 65
    with pytest.raises(distdb.Invalid, match="cache"):
        db.call("mode_set", prefix="cache", mode="broadcast")
    assert "cache" not in node.ctl("mode", "list")
    node.ctl("mode", "set", "cache-", "broadcast")


def test_a_number_may_be_of_any_numeric_type(db):
    db.put("stock", "10")
    for number in [9, 9.5, decimal.Decimal("9.99"), 1e-7]:
        assert db.txn(when=[Compare.number("stock", ">", number)])
    assert db.txn(when=[Compare.number("stock", "<", 1e22)])


def test_a_watch_of_a_key_with_a_final_slash_watches_the_folder(node, db, adb, start):
    async def first_key():
        async with adb.watch("app/") as watch:
            await adb.put("app/color", "blue")
            return (await asyncio.wait_for(watch.__anext__(), PATIENCE)).key

    with db.watch("app/") as watch:
        assert asyncio.run(first_key()) == "app/color"
        event = next(iter(watch))
    assert event.key == "app/color"
    assert "app/color" in start(node.command("watch", "app/", "--rev", str(event.revision))).line()
