"""What the blocking and the asyncio classes share: everything that does not wait."""

from __future__ import annotations

import contextlib
import copy
import functools
import json
import os
import sys
import warnings
import weakref
from collections.abc import Callable, ItemsView, Iterator, Mapping, Sequence, ValuesView
from os import PathLike
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar, overload

from . import _callers, _log, _native
from ._errors import Error
from ._log import logger
from ._results import Entries, Entry, Event, Omitted

if TYPE_CHECKING:
    from typing_extensions import Concatenate, ParamSpec, Self

    P = ParamSpec("P")
D = TypeVar("D")
N = TypeVar("N")
T = TypeVar("T")
# The guard, then the id, attempt and value, and then the queue's name and the number of tries.
TakenItem = tuple[_native.Guard, tuple[tuple[tuple[str, int], bytes], tuple[str, int]]]


class Closable(Protocol):
    def close(self) -> None: ...


class Wrapper(Generic[N]):
    """An object whose methods wait for the tasks of an object of the extension module."""

    def __init__(self, native: N) -> None:
        self._native = native

    def __repr__(self) -> str:
        module = type(self).__module__.removesuffix("._blocking")
        return f"<{module}.{type(self).__name__} {self._describe()}>"

    def _describe(self) -> str:
        return str(self._native)


class Client(Wrapper[_native.Client]):
    def __init__(
        self,
        socket: str | PathLike[str] | Sequence[str | PathLike[str]] | None = None,
        *,
        timeout: float = 5,
        session: bool = False,
        daemon_user: str | None = None,
    ) -> None:
        """Creates a client. Its first request connects.

        `socket` is the path of a node's socket, or a list of paths to fail over between. Without
        it, the client chooses its node as distdbctl does, by DISTDB_SOCKET or DISTDB_NODE. Without
        those, it takes the only socket of this machine, for which requests wait if need be.

        A request is retried for `timeout` seconds. With `session`, each read is at least as new as
        all that this client has seen. `daemon_user` names a further user whose socket the client
        trusts.
        """
        # The extension module must not call a `__fspath__` that is written in Python.
        if isinstance(socket, PathLike):
            socket = os.fspath(socket)
        elif isinstance(socket, (list, tuple)):
            socket = [os.fspath(path) for path in socket]
        super().__init__(_native.Client(socket, timeout, session, daemon_user))

    def with_timeout(self, timeout: float) -> Self:
        """Returns a client on the same connection whose requests time out after `timeout`."""
        client = copy.copy(self)
        client._native = self._native.with_timeout(timeout)
        return client

    def close(self) -> None:
        """Gives up the connection and the session. A later request connects again.

        Watches, followers and guards keep the connections that they need, and go on.
        """
        self._native.close()


def call(self: _native.Client, op: str, /, **fields: Any) -> _native.Task[str]:
    """Sends any operation of the protocol except a watch, and returns its result as JSON values.

    For example: `call("lease_revoke", lease=id)`. It is retried as other requests are. A write of
    keys is fenced as `put` is, unless it has `fence=None`.
    """
    is_fenced = "fence" not in fields or fields["fence"] is not None
    if not is_fenced:
        del fields["fence"]
    return self.call(json.dumps({**fields, "op": op}), is_fenced)


def claiming(
    start: Callable[Concatenate[_native.Client, P], T], waiting_task: Callable[[], object | None]
) -> Callable[Concatenate[_native.Client, P], T]:
    """Makes `start`, which waits for a lock, refuse one that the calling code itself holds.

    `waiting_task` returns the asyncio task that is going to wait, or None if the wait blocks.
    """

    @functools.wraps(start)
    def claim(self: _native.Client, /, *args: P.args, **kwargs: P.kwargs) -> T:
        client = self.called_by(_callers.id_of(_callers.greenlet()), _callers.id_of(waiting_task()))
        return start(client, *args, **kwargs)

    return claim


class Stream(Wrapper[_native.Stream[T]]):
    def close(self) -> None:
        """Ends the iteration, even one that waits in another thread or task."""
        self._native.close()


class Watch(Stream[Event]):
    def is_current(self) -> bool:
        """Returns False while changes may be delayed, because the node is down or cut off."""
        return self._native.is_current()

    @property
    def omitted(self) -> Omitted | None:
        """The kinds of key that the watch leaves out. None for one key, or a daemon of 0.8.0."""
        return self._native.omitted()


class Follower(Wrapper[_native.Follower], Mapping[str, Entry]):
    def __init__(self, native: _native.Follower) -> None:
        super().__init__(native)
        # The generation of the keys that `wait_changed` has last reported: to anybody, and to each
        # thread, task or greenlet.
        self._reported = native.first_generation
        self._reported_to: weakref.WeakKeyDictionary[object, int] = weakref.WeakKeyDictionary()
        # The revision of each unusable value that has been logged.
        self._logged_revisions: dict[str, int] = {}

    def _reader(self) -> _native.Follower:
        """Returns the object to read from. A forked child that only reads must log outages too."""
        _log.start()
        return self._native

    def __getitem__(self, key: str) -> Entry:
        entry = self._reader().get(key)
        if entry is None:
            raise KeyError(key)
        return entry

    def __len__(self) -> int:
        return self._reader().len()

    def __iter__(self) -> Iterator[str]:
        return (entry.key for entry in self.snapshot())

    @overload
    def text(self, key: str) -> str | None: ...
    @overload
    def text(self, key: str, default: D) -> str | D: ...
    def text(self, key: str, default: object = None) -> object:
        """Returns the value of `key` as a str, or `default` if it is missing or not UTF-8."""
        return self._setting(key, default, _native.parse_text, "text")

    @overload
    def flag(self, key: str) -> bool: ...
    @overload
    def flag(self, key: str, default: D) -> bool | D: ...
    def flag(self, key: str, default: object = False) -> object:
        """Returns the value of `key` as a bool, or `default` if it is missing or spells none.

        True are `true`, `yes`, `on` and all numbers except zero. False are `false`, `no`, `off`,
        zero, `null`, `~`, `[]`, `{}` and the empty value. Letter case and white space around the
        value don't matter.
        """
        return self._setting(key, default, _native.parse_flag, "a flag")

    @overload
    def number(self, key: str) -> float | None: ...
    @overload
    def number(self, key: str, default: D) -> float | D: ...
    def number(self, key: str, default: object = None) -> object:
        """Returns the value of `key` as an int or float, or `default` if it is missing or neither.

        The spellings are those of `distdbctl render --jinja`, such as `1_000`, `0x10`, `2.5e3`, and
        `on` for 1.
        """
        return self._setting(key, default, _native.parse_number, "a number")

    def json(self, key: str, default: object = None) -> Any:
        """Returns the value of `key` parsed as JSON, or `default` if it is missing or not JSON."""
        text = self._setting(key, None, _native.parse_json, "JSON")
        return default if text is None else json.loads(text)

    def _setting(
        self, key: str, default: D, parse: Callable[[bytes], T | None], kind: str
    ) -> T | D:
        entry = self._reader().get(key)
        if entry is None:
            return default
        value = parse(entry.value)
        if value is not None:
            return value
        if self._logged_revisions.get(key) != entry.mod_revision:
            self._logged_revisions[key] = entry.mod_revision
            logger.warning("the value of %r is not %s, so its default is used", key, kind)
        return default

    def _seen_by(self, caller: object) -> int:
        """Returns the generation after which a change is new to a thread, task or greenlet."""
        return self._reported_to.setdefault(caller, self._reported)

    def _report_change(self, caller: object, generation: int | None) -> bool:
        if generation is None:
            return False
        self._reported_to[caller] = generation
        self._reported = max(self._reported, generation)
        return True

    def snapshot(self) -> Entries:
        """Returns all entries as they are at one revision."""
        return self._reader().snapshot()

    def copy(self) -> dict[str, Entry]:
        """Returns a dict of one revision. `dict(follower)` could meet a key that has just gone."""
        return {entry.key: entry for entry in self.snapshot()}

    def items(self) -> ItemsView[str, Entry]:
        """Returns the items of a `copy`."""
        return self.copy().items()

    def values(self) -> ValuesView[Entry]:
        """Returns the values of a `copy`."""
        return self.copy().values()

    @property
    def revision(self) -> int:
        """The revision that the copy has reached."""
        return self._reader().revision()

    def is_current(self) -> bool:
        """Returns False while the copy may be out of date. It catches up by itself."""
        try:
            self.check()
        except Error:
            return False
        return True

    def check(self) -> None:
        """Raises the Error that keeps the copy from being current, if there is one."""
        self._reader().check()

    def close(self) -> None:
        """Stops following. Later reads raise Closed."""
        self._native.close()


class Guard(Wrapper[_native.Guard]):
    def _describe(self) -> str:
        if not self._native.is_open():
            return "ended"
        return "held" if self.is_held() else "not held"

    def is_held(self) -> bool:
        """Returns False once the cluster may no longer have this. It sends no request."""
        return self._native.is_held()

    def check(self) -> None:
        """Raises the reason why `is_held` is False, if it is."""
        self._native.check()

    @contextlib.contextmanager
    def _leaving(self, error: BaseException | None) -> Iterator[_native.Task[None]]:
        """Yields the task that ends the guard after its `with` block, which has raised `error`."""
        guard = self._native
        if error is None:
            yield guard.complete() if guard.is_open() else guard.release()
            return
        # Ctrl-C, a cancellation and SystemExit are not the work's fault.
        has_failed = guard.is_open() and isinstance(error, Exception)
        # The block's own exception says more than a failed release, whose lease expires anyway.
        with contextlib.suppress(Error):
            yield guard.fail() if has_failed else guard.postpone()


class Leased(Guard):
    # At the exit, Python may have cleared this module's names. The exit releases each guard itself.
    def __del__(self, is_exiting: Callable[[], bool] = sys.is_finalizing) -> None:
        if self._native.is_open() and not is_exiting():
            self._on_collected()

    def _on_collected(self) -> None:
        message = f"{self!r} is released because nothing refers to it; use it in a `with` block"
        self._discard()
        warnings.warn(message, ResourceWarning, stacklevel=3, source=self)

    def _discard(self) -> None:
        self._native.discard()

    @property
    def lease(self) -> str:
        """The id of the lease. Keys that are put with it go when this ends."""
        return self._native.lease

    def remaining(self) -> float:
        """Returns for how many seconds this is certain to last. Raises as `check` does."""
        return self._native.remaining()


class Lease(Leased):
    @property
    def id(self) -> str:
        """The id of the lease, as distdbctl prints it."""
        return self.lease

    def _describe(self) -> str:
        return f"{self.id} {super()._describe()}"

    def _on_collected(self) -> None:
        self._native.discard()


class Lock(Leased):
    token: int
    """The fencing token. Each later holder gets a higher one."""

    def __init__(self, granted: tuple[_native.Guard, int]) -> None:
        self._native, self.token = granted

    def _describe(self) -> str:
        return f"{self._native.lock_name!r} token={self.token} {super()._describe()}"


class Registration(Guard):
    key: str
    """The key of the entry: services/NAME/INSTANCE."""

    def __init__(self, registered: tuple[_native.Guard, str]) -> None:
        self._native, self.key = registered

    def _describe(self) -> str:
        return f"{self.key!r} {super()._describe()}"


class Item(Leased):
    id: str
    value: bytes
    attempt: int
    """Which try this is, from 1."""

    _has_failed = False
    _has_logged_error = False

    def __init__(self, taken: TakenItem) -> None:
        self._native, (((self.id, self.attempt), self.value), (self._queue, self._tries)) = taken

    def _describe(self) -> str:
        return f"{self.id} attempt={self.attempt} {super()._describe()}"

    @property
    def text(self) -> str:
        """The value as text. Raises UnicodeDecodeError if it is not UTF-8."""
        return self.value.decode()

    def _discard(self) -> None:
        # Usually an exception has skipped `complete()`, so the item needs the delay of a failure.
        # The failure is stored even though nobody waits for its task.
        self._native.fail()

    @contextlib.contextmanager
    def _leaving(self, error: BaseException | None) -> Iterator[_native.Task[None]]:
        # The caller gets the error too, so it need not reach stderr if logging is not configured.
        if isinstance(error, Exception) and self._native.is_open() and logger.hasHandlers():
            self._log_failure(error)
        with super()._leaving(error) as task:
            yield task

    def _fail(self) -> _native.Task[None]:
        task = self._native.fail()
        self._has_failed = True
        if logger.hasHandlers():
            self._log_failure(None)
        return task

    @contextlib.contextmanager
    def _handled_by(self, worker: _native.Worker) -> Iterator[None]:
        """Reports the success of the work on this item to `worker`, or logs its Exception."""
        try:
            yield
        except Exception as error:
            if not self._has_logged_error:
                self._log_failure(error)
        else:
            if not self._has_failed:
                worker.on_success()

    def _log_failure(self, error: Exception | None) -> None:
        self._has_logged_error = error is not None
        message = "item %s of the queue %s failed, in attempt %d of %d"
        details = (self.id, self._queue, self.attempt, self._tries)
        logger.warning(message, *details, exc_info=error)


class Queue(Wrapper[_native.Queue]):
    def stop(self) -> None:
        """Ends each call of `work` on this object after its current item, and does not wait.

        Any thread, or a signal handler, may call this. Later calls of `work` return at once, so a
        stop can't come too early. To work again, get another object from `Client.queue`.
        """
        self._native.stop()

    def _worker(
        self, handler: object, ttl: float, tries: int, retry_after: float | None
    ) -> _native.Worker:
        if not callable(handler):
            raise TypeError(f"the handler must be a function of an item, not {handler!r}")
        return self._native.worker(ttl, tries, retry_after)
