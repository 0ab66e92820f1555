"""The example, the code in the README, the type stubs and the docstrings."""

import inspect
import os
import re
import signal
import subprocess
import sys

import pytest

import distdb
from nodes import BIN, PACKAGE, PATIENCE, python

SOURCES = re.findall(r"```python\n(.*?)```", (PACKAGE / "README.md").read_text(), re.S)
[SERVICE] = [source for source in SOURCES if ".work(" in source]
*PROGRAMS, FIXTURE = [source for source in SOURCES if source != SERVICE]


def lines_until(program, *wanted):
    lines = []
    while not set(wanted) <= set(lines):
        lines.append(program.line())
    return lines


def test_the_example_follows_flags_and_hands_over_its_leadership(db, start):
    def start_service(*arguments):
        path = str(PACKAGE / "examples/service.py")
        source = f"import runpy; runpy.run_path({path!r}, run_name='__main__')"
        return start([*python(source), *arguments])

    first = start_service("a", "192.0.2.1:80")
    lines_until(first, "created the schema", "leading")
    second = start_service("b", "192.0.2.2:80")
    assert second.line() == "flags {} current"
    assert len(db.list("services/web/")) == 2

    db.put("flags/greeting", "hello")
    lines_until(second, "flags {'flags/greeting': 'hello'} current")
    first.process.send_signal(signal.SIGINT)
    assert first.finish()[::2] == (0, "")
    lines_until(second, "leading")
    assert db.get("web/leader").text == "b"
    assert [entry.key for entry in db.list("services/")] == ["services/web/b"]


@pytest.mark.parametrize("source", PROGRAMS, ids=range(len(PROGRAMS)))
def test_a_program_of_the_readme_prints_what_its_comments_say(start, source):
    expected = "".join(line + "\n" for line in re.findall(r"print\(.*\)  # (.*)", source))
    assert start([sys.executable, "-c", source]).finish() == (0, expected, "")


def test_the_service_of_the_readme_works_until_sigterm(db, start):
    assert len(SERVICE.splitlines()) < 30
    db.put("flags/shout", "true")
    service = start([sys.executable, "-c", SERVICE])
    db.queue("mails").push("Ada")
    assert service.line() == "HELLO Ada"
    assert len(db.list("services/mailer/")) == 1
    service.process.send_signal(signal.SIGTERM)
    assert service.finish() == (0, "", "")
    assert [*db.list("services/"), *db.list("queue/mails/items/")] == []


def test_the_fixture_of_the_readme_gives_a_test_its_own_node(tmp_path):
    (tmp_path / "test_app.py").write_text(FIXTURE)
    environment = {**os.environ, "PATH": f"{BIN.resolve()}:{os.environ['PATH']}"}
    command = [sys.executable, "-m", "pytest", "--quiet"]
    output = subprocess.check_output(command, cwd=tmp_path, env=environment, timeout=4 * PATIENCE)
    assert b"1 passed" in output


def test_the_stubs_match_the_extension_module(tmp_path):
    command = [sys.executable, "-m", "mypy.stubtest", "distdb._native"]
    assert subprocess.run(command, cwd=tmp_path).returncode == 0


@pytest.mark.parametrize("name", distdb.aio.__all__)
def test_both_clients_have_the_same_documented_methods(name):
    def methods(kind):
        public = [pair for pair in inspect.getmembers(kind, callable) if pair[0][0] != "_"]
        assert all(inspect.getdoc(method) for _, method in public)
        return {name: [*inspect.signature(method).parameters.items()] for name, method in public}

    assert methods(getattr(distdb, name)) == methods(getattr(distdb.aio, name))


def test_the_package_has_the_version_of_distdb():
    version = subprocess.check_output([BIN / "distdbd", "--version"], text=True)
    assert version.split()[1] == distdb.__version__
