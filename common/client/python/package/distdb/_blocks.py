"""The guards whose `with` blocks enclose the running code. src/fence.rs fences writes by them."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING

from . import _callers

if TYPE_CHECKING:
    from ._native import Guard

# The outermost first. A guard that has ended fences nothing, so leaving a block changes nothing
# here, and also frees the tasks that have a copy of the variable.
ENTERED: ContextVar[tuple[Guard, ...]] = ContextVar("distdb.entered", default=())


def enter(guard: Guard) -> object:
    """Lets `guard` fence the writes of this context, and of the tasks that it starts.

    Raises unless the guard is held, and no other block has entered it. Keep the result during the
    block, so that no other greenlet or task gets the id of the caller.
    """
    greenlet = _callers.greenlet()
    task = _callers.task()
    guard.enter(_callers.id_of(greenlet), _callers.id_of(task))
    ENTERED.set((*(outer for outer in ENTERED.get() if outer.is_open()), guard))
    return greenlet, task
