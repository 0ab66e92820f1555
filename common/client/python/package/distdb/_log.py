"""The logger `distdb`, and the thread that passes it the records of src/log.rs."""

from __future__ import annotations

import _thread
import atexit
import logging
import os
import signal
import sys
from typing import Any

from . import _native

logger = logging.getLogger("distdb")

# How long an exit waits for a handler that is writing a record, in seconds.
_EXIT_WAIT_MAX = 1

# Has an item once this process has its thread. That thread holds the item, a lock, while it logs.
_emitting: dict[None, _thread.LockType] = {}
os.register_at_fork(after_in_child=_emitting.clear)


def start() -> None:
    """Starts the thread, unless this process has it."""
    if _emitting:
        return
    lock = _unpatched("allocate_lock")()
    if _emitting.setdefault(None, lock) is not lock:
        return
    # The new thread inherits the mask. It must not receive a signal that the program has blocked.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        _unpatched("start_new_thread")(_forward, (lock,))
    except RuntimeError:
        pass  # Python 3.12 starts no thread in an exit handler, whose requests must still work.
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _unpatched(name: str) -> Any:
    """Returns a function of `_thread` for real threads, even if gevent or eventlet replaces it."""
    if monkey := sys.modules.get("gevent.monkey"):
        return monkey.get_original("_thread", name)
    if patcher := sys.modules.get("eventlet.patcher"):
        return getattr(patcher.original("_thread"), name)
    return getattr(_thread, name)


def _forward(emitting: _thread.LockType) -> None:
    while True:
        level, message = _native.next_log_record()
        # A program that has not configured logging does not get these events on stderr.
        if logger.hasHandlers():
            with emitting:
                logger.log(level, "%s", message)


@atexit.register
def _stop() -> None:
    """Stops the thread between two records. Python aborts if it ends one that is using stderr."""
    for lock in _emitting.values():
        lock.acquire(timeout=_EXIT_WAIT_MAX)
