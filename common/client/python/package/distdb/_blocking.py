"""The classes whose methods block. aio.py has the same for asyncio."""

from __future__ import annotations

import functools
import inspect
import json
from collections.abc import Callable
from typing import TYPE_CHECKING, Optional, TypeVar

from . import _base, _blocks, _callers, _gevent, _log, _native
from ._errors import Closed
from ._results import Changes, Event, Leader

if TYPE_CHECKING:
    from typing_extensions import Concatenate, ParamSpec, Self

    P = ParamSpec("P")
N = TypeVar("N")
T = TypeVar("T")
R = TypeVar("R")


def _wait(task: _native.Task[T]) -> T:
    """Blocks until `task` has its result. Under gevent, the other greenlets run meanwhile."""
    _log.start()
    hub = _gevent.current_hub()
    return task.wait() if hub is None else _gevent.wait(hub, task)


def _opening(
    start: Callable[Concatenate[N, P], _native.Task[T]], wrap: Callable[[T], R]
) -> Callable[Concatenate[_base.Wrapper[N], P], R]:
    """Makes a method that waits for the task of `start`, and passes its result to `wrap`."""

    @functools.wraps(start)
    def method(self: _base.Wrapper[N], /, *args: P.args, **kwargs: P.kwargs) -> R:
        return wrap(_wait(start(self._native, *args, **kwargs)))

    return method


def _waiting(
    start: Callable[Concatenate[N, P], _native.Task[T]],
) -> Callable[Concatenate[_base.Wrapper[N], P], T]:
    """Makes a method that waits for the task of `start`, and returns its result."""
    return _opening(start, lambda result: result)


class _Closing:
    def __enter__(self) -> Self:
        return self

    def __exit__(self: _base.Closable, *_: object) -> None:
        self.close()


class _Stream(_base.Stream[T], _Closing):
    def next(self, timeout: float | None = None) -> T:
        """Waits for the next item. Raises Timeout after `timeout` seconds, and loses nothing."""
        return _wait(self._native.next(timeout))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        try:
            return self.next()
        except Closed:
            raise StopIteration from None


class Watch(_Stream[Event], _base.Watch):
    """An iterator of each Event of some keys, in order.

    It resumes by itself after a restart or a change of leader, without a gap or a duplicate. It
    raises Compacted if the changes that it has missed are no longer in the history.
    """

    def next_changes(self, timeout: float | None = None) -> Changes:
        """Waits for the events of the next revision, such as all of a transaction."""
        return _wait(self._native.next_changes(timeout))


class Observer(_Stream[Optional[Leader]]):
    """An iterator of each Leader of an election, with None while nobody leads."""


class Follower(_base.Follower, _Closing):
    """A read-only mapping from whole keys to entries, which is updated in the background.

    Reads are local. During an outage, they return the last known entries.
    """

    def wait_changed(self, timeout: float | None = None) -> bool:
        """Waits until the entries or `is_current()` have changed, and returns True.

        A change since the previous call counts, so a loop misses none. Each thread, task or
        greenlet that waits gets each change. Returns False after `timeout` seconds without one.
        """
        caller = _callers.innermost()
        task = self._native.wait_changed(self._seen_by(caller), timeout)
        return self._report_change(caller, _wait(task))


class _Guard(_base.Guard):
    release = _waiting(_native.Guard.release)

    def __enter__(self) -> Self:
        self._entered_by = _blocks.enter(self._native)
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        with self._leaving(error) as task:
            _wait(task)


class _Leased(_Guard):
    wait_lost = _waiting(_native.Guard.wait_lost)


class Lease(_Leased, _base.Lease):
    """A lease that is renewed in the background. Its keys go when it is released."""


class Lock(_Leased, _base.Lock):
    """A held lock, or a leadership. Leaving its `with` block raises LeaseLost if it was lost."""


class Run(_Leased, _base.Lock):
    """A run of a job of `once`. It counts as done if its `with` block raises no exception."""

    complete = _waiting(_native.Guard.complete)


class Item(_Leased, _base.Item):
    """An item of a queue. It is removed if its `with` block raises no exception.

    An exception returns the item and uses one of its tries. Ctrl-C and SystemExit use none.
    Either way, the item is delayed.
    """

    complete = _waiting(_native.Guard.complete)

    def fail(self) -> None:
        """Returns the item to its queue after a delay, and uses one of its tries.

        After its last try, the item moves to the queue NAME.failed.
        """
        _wait(self._fail())


class Registration(_Guard, _base.Registration):
    """The entry of a service's instance. It is restored after an outage, until it is released."""


class Queue(_base.Queue):
    """A work queue, the same as that of `distdbctl queue`. Each item is done at least once."""

    push = _waiting(_native.Queue.push)
    take = _opening(_native.Queue.take, Item)

    def work(
        self,
        handler: Callable[[Item], object],
        *,
        ttl: float = 10.0,
        tries: int = 5,
        retry_after: float | None = None,
    ) -> None:
        """Calls `handler` with one Item after the other, in its `with` block, until `stop()`.

        An Exception is logged to the logger `distdb`, and the worker goes on. After more than five
        failures in a row, it pauses between items: for 2 seconds, doubling up to a minute. It waits
        through outages, and writes nothing while it is idle. The options are those of `take`.
        """
        if inspect.iscoroutinefunction(handler):
            raise TypeError(_NEEDS_ASYNCIO)
        worker = self._worker(handler, ttl, tries, retry_after)
        while (taken := _wait(worker.next())) is not None:
            item = Item(taken)
            with item._handled_by(worker), item:
                try:
                    _call(handler, item)
                except Exception:
                    _wait(worker.hold_failed_item())
                    raise


_NEEDS_ASYNCIO = "an async handler needs a queue of distdb.aio.Client"


def _call(handler: Callable[[Item], object], item: Item) -> None:
    """Calls `handler`, and raises an Exception if the work on `item` has failed."""
    try:
        result = handler(item)
    except BaseException as error:
        if _gevent.is_timeout(error):
            raise TimeoutError("the handler has timed out") from error
        raise
    # A handler that has only created a coroutine has done no work.
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError(_NEEDS_ASYNCIO)


class Client(_base.Client, _Closing):
    """A blocking client. Threads and greenlets may share it, and it works in a forked child.

    A wait releases the GIL, and Ctrl-C ends it.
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

    watch = _opening(_native.Client.watch, Watch)
    observe = _opening(_native.Client.observe, Observer)
    follow = _opening(_native.Client.follow, Follower)
    lease = _opening(_native.Client.lease, Lease)
    lock = _opening(_base.claiming(_native.Client.lock, lambda: None), Lock)
    elect = _opening(_base.claiming(_native.Client.elect, lambda: None), Lock)
    register = _opening(_native.Client.register, Registration)
    once = _opening(_base.claiming(_native.Client.once, lambda: None), Run)

    def queue(self, name: str) -> Queue:
        """Returns the Queue `name`. It sends no request."""
        return Queue(self._native.queue(name))
