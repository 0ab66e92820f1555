"""The client for asyncio. It has the methods of `distdb.Client`; those that wait are coroutines.

    db = distdb.aio.Client()
    async with db.lock("deploy"):
        await db.put("app/color", "green")  # fenced by the lock

A cancellation ends a wait at once, and leaves no lock held. A cancelled write may take effect.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import json
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import TYPE_CHECKING, Any, Optional, TypeVar

from . import _base, _blocks, _callers, _native
from ._asyncio import Opening, OpeningStream, result_of
from ._errors import Closed
from ._results import Changes, Event, Leader

__all__ = [
    "Client",
    "Follower",
    "Item",
    "Lease",
    "Lock",
    "Observer",
    "Queue",
    "Registration",
    "Run",
    "Watch",
]

if TYPE_CHECKING:
    from typing_extensions import Concatenate, ParamSpec, Self

    P = ParamSpec("P")
N = TypeVar("N")
T = TypeVar("T")
R = TypeVar("R")
S = TypeVar("S", bound=AsyncIterator[Any])

# A busy stream always has an item ready. After this many, the loop's other tasks get to run.
_ITEMS_IN_A_ROW_MAX = 32


def _waiting(
    start: Callable[Concatenate[N, P], _native.Task[T]],
) -> Callable[Concatenate[_base.Wrapper[N], P], Coroutine[Any, Any, T]]:
    """Makes a coroutine method that awaits the task of `start`, and returns its result."""

    @functools.wraps(start)
    async def method(self: _base.Wrapper[N], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await result_of(start(self._native, *args, **kwargs))

    return method


def _opening(
    start: Callable[Concatenate[N, P], _native.Task[T]], wrap: Callable[[T], R]
) -> Callable[Concatenate[_base.Wrapper[N], P], Opening[R]]:
    """Makes a method for `await` and `async with`, which passes the task's result to `wrap`."""

    @functools.wraps(start)
    def method(self: _base.Wrapper[N], /, *args: P.args, **kwargs: P.kwargs) -> Opening[R]:
        async def opened() -> R:
            return wrap(await result_of(start(self._native, *args, **kwargs)))

        return Opening(opened(), start.__name__)

    return method


def _streaming(
    start: Callable[Concatenate[N, P], _native.Task[T]], wrap: Callable[[T], S]
) -> Callable[Concatenate[_base.Wrapper[N], P], OpeningStream[S]]:
    """Makes a method as `_opening` does, which also serves `async for`."""

    async def opened(task: _native.Task[T]) -> S:
        return wrap(await result_of(task))

    @functools.wraps(start)
    def method(self: _base.Wrapper[N], /, *args: P.args, **kwargs: P.kwargs) -> OpeningStream[S]:
        # The task starts now, not at the first `await`, which may come many changes later.
        return OpeningStream(opened(start(self._native, *args, **kwargs)), start.__name__)

    return method


class _Closing:
    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self: _base.Closable, *_: object) -> None:
        self.close()


class _Stream(_base.Stream[T], _Closing):
    _items = 0

    async def _let_others_run(self) -> None:
        self._items += 1
        if self._items % _ITEMS_IN_A_ROW_MAX == 0:
            await asyncio.sleep(0)

    async def next(self, timeout: float | None = None) -> T:
        """Waits for the next item. Neither a Timeout nor a cancellation loses one."""
        await self._let_others_run()
        return await result_of(self._native.next(timeout))

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        try:
            return await self.next()
        except Closed:
            raise StopAsyncIteration from None


class Watch(_Stream[Event], _base.Watch):
    """A `distdb.Watch` for `async for`.

    It sees all writes that this process starts after calling `Client.watch`. Await that call to be
    sure of other processes' writes, too. Until it has begun or is awaited, the requests of all
    clients in this process wait for it, even beyond their timeout.
    """

    async def next_changes(self, timeout: float | None = None) -> Changes:
        """Waits for the events of the next revision, and returns them together."""
        await self._let_others_run()
        return await result_of(self._native.next_changes(timeout))


class Observer(_Stream[Optional[Leader]]):
    """A `distdb.Observer` for `async for`."""


class Follower(_base.Follower, _Closing):
    """A `distdb.Follower` for asyncio. Reads are local, and need no `await`."""

    def wait_changed(self, timeout: float | None = None) -> Coroutine[Any, Any, bool]:
        """Waits until the entries or `is_current()` have changed, and returns True.

        A change since the previous call counts, so a loop misses none. Each thread, task or
        greenlet that waits gets each change. Returns False after `timeout` seconds without one.
        """
        # Identify the caller now, because `asyncio.wait_for` may run the coroutine in a new task.
        caller = _callers.innermost()
        seen = self._seen_by(caller)

        async def wait_changed() -> bool:
            generation = await result_of(self._native.wait_changed(seen, timeout))
            return self._report_change(caller, generation)

        return wait_changed()


class _Guard(_base.Guard):
    release = _waiting(_native.Guard.release)

    async def __aenter__(self) -> Self:
        self._entered_by = _blocks.enter(self._native)
        return self

    async def __aexit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        with self._leaving(error) as task:
            await result_of(task)


class _Leased(_Guard):
    wait_lost = _waiting(_native.Guard.wait_lost)


class Lease(_Leased, _base.Lease):
    """A `distdb.Lease` for `async with`."""


class Lock(_Leased, _base.Lock):
    """A `distdb.Lock` for `async with`."""


class Run(_Leased, _base.Lock):
    """A `distdb.Run` for `async with`."""

    complete = _waiting(_native.Guard.complete)


class Item(_Leased, _base.Item):
    """A `distdb.Item` for `async with`. A cancellation delays it, and uses none of its tries."""

    complete = _waiting(_native.Guard.complete)

    async def fail(self) -> None:
        """Returns the item to its queue after a delay, and uses one of its tries.

        After its last try, the item moves to the queue NAME.failed.
        """
        await result_of(self._fail())


class Registration(_Guard, _base.Registration):
    """A `distdb.Registration` for `async with`."""


class Queue(_base.Queue):
    """A `distdb.Queue` for asyncio."""

    push = _waiting(_native.Queue.push)
    take = _opening(_native.Queue.take, Item)

    async def work(
        self,
        handler: Callable[[Item], object],
        *,
        ttl: float = 10.0,
        tries: int = 5,
        retry_after: float | None = None,
    ) -> None:
        """Awaits `handler` for one Item after the other until `stop()`, as `distdb.Queue.work`.

        For several items at a time, run this in several tasks. A cancellation ends it at once.
        """
        worker = self._worker(handler, ttl, tries, retry_after)
        while (taken := await result_of(worker.next())) is not None:
            item = Item(taken)
            with item._handled_by(worker):
                async with item:
                    try:
                        await _call(handler, item)
                    except Exception:
                        await result_of(worker.hold_failed_item())
                        raise


async def _call(handler: Callable[[Item], object], item: Item) -> None:
    """Awaits `handler`, and raises an Exception if the work on `item` has failed."""
    try:
        if inspect.isawaitable(result := handler(item)):
            await result
    except asyncio.CancelledError as error:
        # Before Python 3.11, a task does not say whether it is the one that was cancelled.
        cancelling = getattr(asyncio.current_task(), "cancelling", None)
        if cancelling is None or cancelling():
            raise
        raise RuntimeError("the handler has awaited something that was cancelled") from error


class Client(_base.Client, _Closing):
    """A client for asyncio. Tasks, and even event loops, may share it.

    It keeps many requests in flight, which take effect in any order. Leases are renewed by a
    thread, so a blocked event loop loses no lock.
    """

    get = _waiting(_native.Client.get)
    put = _waiting(_native.Client.put)
    swap = _waiting(_native.Client.swap)
    delete = _waiting(_native.Client.delete)
    delete_prefix = _waiting(_native.Client.delete_prefix)
    delete_range = _waiting(_native.Client.delete_range)
    delete_all = _waiting(_native.Client.delete_all)
    incr = _waiting(_native.Client.incr)
    list = _waiting(_native.Client.list)
    txn = _waiting(_native.Client.txn)
    leader = _waiting(_native.Client.leader)
    call = _opening(_base.call, json.loads)

    watch = _streaming(_native.Client.watch, Watch)
    observe = _streaming(_native.Client.observe, Observer)
    follow = _opening(_native.Client.follow, Follower)
    lease = _opening(_native.Client.lease, Lease)
    lock = _opening(_base.claiming(_native.Client.lock, _callers.task), Lock)
    elect = _opening(_base.claiming(_native.Client.elect, _callers.task), Lock)
    register = _opening(_native.Client.register, Registration)
    once = _opening(_base.claiming(_native.Client.once, _callers.task), Run)

    def queue(self, name: str) -> Queue:
        """Returns the Queue `name`. It sends no request."""
        return Queue(self._native.queue(name))
