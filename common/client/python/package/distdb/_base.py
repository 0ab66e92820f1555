"""What the blocking and the asyncio classes share: everything that does not wait."""

from __future__ import annotations

import contextlib
import copy
import json
import os
from collections.abc import ItemsView, Iterator, Mapping, Sequence, ValuesView
from os import PathLike
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar

from . import _native
from ._errors import Error
from ._results import Entries, Entry, Event, Omitted

if TYPE_CHECKING:
    from typing_extensions import Self

N = TypeVar("N")
T = TypeVar("T")


class Closable(Protocol):
    def close(self) -> None: ...


class Wrapper(Generic[N]):
    """An object whose methods wait for the tasks of an object of the extension module."""

    def __init__(self, native: N) -> None:
        self._native = native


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
    def __getitem__(self, key: str) -> Entry:
        entry = self._native.get(key)
        if entry is None:
            raise KeyError(key)
        return entry

    def __len__(self) -> int:
        return self._native.len()

    def __iter__(self) -> Iterator[str]:
        return (entry.key for entry in self.snapshot())

    def __repr__(self) -> str:
        return f"<Follower of {self._native.prefix!r}>"

    def snapshot(self) -> Entries:
        """Returns all entries as they are at one revision."""
        return self._native.snapshot()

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
        return self._native.revision()

    def is_current(self) -> bool:
        """Returns False while the copy may be out of date. It catches up by itself."""
        try:
            self.check()
        except Error:
            return False
        return True

    def check(self) -> None:
        """Raises the Error that keeps the copy from being current, if there is one."""
        self._native.check()

    def close(self) -> None:
        """Stops following. Later reads raise Closed."""
        self._native.close()


class Guard(Wrapper[_native.Guard]):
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
            yield guard.fail() if has_failed else guard.release()


class Leased(Guard):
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


class Lock(Leased):
    token: int
    """The fencing token. Each later holder gets a higher one."""

    def __init__(self, granted: tuple[_native.Guard, int]) -> None:
        self._native, self.token = granted


class Registration(Guard):
    key: str
    """The key of the entry: services/NAME/INSTANCE."""

    def __init__(self, registered: tuple[_native.Guard, str]) -> None:
        self._native, self.key = registered


class Item(Leased):
    id: str
    value: bytes
    attempt: int
    """Which try this is, from 1."""

    def __init__(self, taken: tuple[_native.Guard, tuple[tuple[str, int], bytes]]) -> None:
        self._native, ((self.id, self.attempt), self.value) = taken

    @property
    def text(self) -> str:
        """The value as text. Raises UnicodeDecodeError if it is not UTF-8."""
        return self.value.decode()
