"""Waits for the tasks of the extension module without blocking the other greenlets of gevent."""

from __future__ import annotations

import importlib
import os
import sys
import weakref
from typing import Any, TypeVar

from . import _native

T = TypeVar("T")

# The event of gevent's loop for a readable descriptor.
_READABLE = 1


class _Waiters:
    """The greenlets of one hub that wait for tasks. Rust wakes them through a descriptor."""

    def __init__(self, hub: Any) -> None:
        self.wakeups = _native.Wakeups()
        self.new_event = importlib.import_module("gevent.event").Event
        self.events: dict[int, Any] = {}
        # It is active only while a greenlet waits, or else the hub would never be done.
        self.watcher = hub.loop.io(self.wakeups.fileno(), _READABLE)

    def wait(self, task: _native.Task[T]) -> T:
        key = id(task)
        if not self.events:
            self.watcher.start(self._wake)
        self.events[key] = event = self.new_event()
        try:
            while (result := task.poll(self.wakeups, key)) is None:
                event.wait()
                event.clear()
            return result[0]
        finally:
            task.cancel()
            del self.events[key]
            if not self.events:
                self.watcher.stop()

    def _wake(self) -> None:
        for key in self.wakeups.take():
            if event := self.events.get(key):
                event.set()


_waiters_by_hub: weakref.WeakKeyDictionary[Any, _Waiters] = weakref.WeakKeyDictionary()


def _forget_parents_waiters() -> None:
    for waiters in _waiters_by_hub.values():
        waiters.watcher.stop()
    _waiters_by_hub.clear()


os.register_at_fork(after_in_child=_forget_parents_waiters)


def current_hub() -> Any:
    """Returns the hub to which this code can yield, or None if its thread runs no gevent."""
    # The public `gevent.get_hub` would create a hub in every thread that makes a request.
    module = sys.modules.get("gevent._hub_local")
    find_hub = module and getattr(module, "get_hub_if_exists", None)
    hub = find_hub and find_hub()
    return None if hub is None or hub is sys.modules["greenlet"].getcurrent() else hub


def is_timeout(error: BaseException) -> bool:
    """Returns whether `error` is a `gevent.Timeout`, which is not an Exception."""
    return isinstance(error, getattr(sys.modules.get("gevent.timeout"), "Timeout", ()))


def wait(hub: Any, task: _native.Task[T]) -> T:
    """Waits for `task`. An exception that is thrown into the greenlet cancels the task."""
    waiters = _waiters_by_hub.get(hub)
    if waiters is None:
        waiters = _waiters_by_hub[hub] = _Waiters(hub)
    return waiters.wait(task)
