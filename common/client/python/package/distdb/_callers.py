"""Identifies the greenlet, the asyncio task or the thread that runs the calling code."""

from __future__ import annotations

import asyncio
import sys
import threading


def greenlet() -> object | None:
    """Returns the current greenlet, unless it is the main one of its thread."""
    module = sys.modules.get("greenlet")
    # Another thread may be in the middle of importing the module.
    getcurrent = module and getattr(module, "getcurrent", None)
    current = getcurrent and getcurrent()
    return None if current is None or current.parent is None else current


def task() -> object | None:
    """Returns the current task, if an event loop of asyncio runs one."""
    loop = asyncio._get_running_loop()
    return None if loop is None else asyncio.current_task(loop)


def innermost() -> object:
    """Returns the current task, or else the greenlet, or else the thread."""
    return task() or greenlet() or threading.current_thread()


def id_of(caller: object | None) -> int | None:
    """Returns the form in which src/blocks.rs takes a greenlet or a task."""
    return None if caller is None else id(caller)
