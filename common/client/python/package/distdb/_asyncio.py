"""Awaits the tasks of the extension module in asyncio."""

from __future__ import annotations

import asyncio
import os
import weakref
from collections.abc import AsyncIterator, Coroutine, Generator
from contextlib import AbstractAsyncContextManager
from typing import Any, Generic, TypeVar

from . import _log, _native
from ._errors import Error

T = TypeVar("T")
R = TypeVar("R", covariant=True)
S = TypeVar("S", bound=AsyncIterator[Any], covariant=True)
M = TypeVar("M", bound=AbstractAsyncContextManager[Any])


class _Waiters:
    """The futures of one event loop that wait for tasks. Rust wakes them through a descriptor."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        # This reference keeps the loop's id from being reused while it is in _waiters_by_loop.
        self.loop = loop
        self.wakeups = _native.Wakeups()
        self.futures: dict[int, asyncio.Future[None]] = {}
        loop.add_reader(self.wakeups.fileno(), self._wake)

    def _wake(self) -> None:
        for key in self.wakeups.take():
            future = self.futures.get(key)
            if future is not None and not future.done():
                future.set_result(None)


# Each loop keeps its waiters alive, as a reader, until it is closed.
_waiters_by_loop: weakref.WeakValueDictionary[int, _Waiters] = weakref.WeakValueDictionary()
os.register_at_fork(after_in_child=_waiters_by_loop.clear)


async def result_of(task: _native.Task[T]) -> T:
    """Awaits `task`. A cancellation drops its result, which releases a lock that was granted."""
    loop = asyncio.get_running_loop()
    waiters = _waiters_by_loop.get(id(loop))
    if waiters is None:
        _log.start()
        waiters = _waiters_by_loop[id(loop)] = _Waiters(loop)
    key = id(task)
    try:
        while (result := task.poll(waiters.wakeups, key)) is None:
            waiters.futures[key] = future = loop.create_future()
            await future
        return result[0]
    finally:
        waiters.futures.pop(key, None)
        task.cancel()


class Opening(Coroutine[Any, Any, R], Generic[R]):
    """A coroutine whose result can also be entered at once, with `async with`."""

    def __init__(self, coroutine: Coroutine[Any, Any, R], method: str) -> None:
        self._coroutine = coroutine
        self._method = method
        self._is_used = False

    def __repr__(self) -> str:
        return f"<coroutine distdb.aio {self._method}(...)>"

    def __await__(self) -> Generator[Any, None, R]:
        self._is_used = True
        return self._coroutine.__await__()

    def send(self, value: Any) -> Any:
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()

    async def __aenter__(self: Opening[M]) -> M:
        if self._is_used:
            call = f"{'queue' if self._method == 'take' else 'db'}.{self._method}(...)"
            raise Error(
                f"this call is used up; write `async with {call}` for each block", "entered"
            )
        self._opened: AbstractAsyncContextManager[Any] = (opened := await self)
        await opened.__aenter__()
        return opened

    async def __aexit__(self, kind: Any, error: Any, traceback: Any) -> None:
        await self._opened.__aexit__(kind, error, traceback)


class OpeningStream(Opening[S]):
    """A coroutine whose result can also be iterated at once, with `async for`."""

    _stream: S | None = None
    # Lets only one of the tasks that share this object await it.
    _opening: asyncio.Lock | None = None

    def close(self: OpeningStream[Any]) -> None:
        super().close()
        if self._stream is not None:
            self._stream.close()

    def __aiter__(self) -> OpeningStream[S]:
        return self

    async def __anext__(self: OpeningStream[AsyncIterator[T]]) -> T:
        if self._stream is None:
            self._opening = self._opening or asyncio.Lock()
            async with self._opening:
                self._stream = self._stream or await self
        return await self._stream.__anext__()
