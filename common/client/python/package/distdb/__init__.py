"""The client of distdb, a replicated key-value store. It talks to a node on this machine.

    db = distdb.Client()
    with db.lock("deploy"):
        db.put("app/color", "green")  # fenced by the lock
    print(db.get("app/color"))

`Client` blocks, and `distdb.aio.Client` is for asyncio. Both retry requests, renew leases and
resume watches by themselves. Times are seconds.
"""

from . import aio
from ._blocking import (
    Client,
    Follower,
    Item,
    Lease,
    Lock,
    Observer,
    Queue,
    Registration,
    Run,
    Watch,
)
from ._errors import (
    AlreadyDone,
    Busy,
    Closed,
    Compacted,
    ConditionFailed,
    Denied,
    Empty,
    Error,
    Fenced,
    Invalid,
    LeaseLost,
    Timeout,
    Unavailable,
)
from ._native import VERSION as __version__
from ._native import Compare, Op
from ._results import Changes, Entries, Entry, Event, Leader, Omitted, TooLong, TxnResult

__all__ = [
    "AlreadyDone",
    "Busy",
    "Changes",
    "Client",
    "Closed",
    "Compacted",
    "Compare",
    "ConditionFailed",
    "Denied",
    "Empty",
    "Entries",
    "Entry",
    "Error",
    "Event",
    "Fenced",
    "Follower",
    "Invalid",
    "Item",
    "Leader",
    "Lease",
    "LeaseLost",
    "Lock",
    "Observer",
    "Omitted",
    "Op",
    "Queue",
    "Registration",
    "Run",
    "Timeout",
    "TooLong",
    "TxnResult",
    "Unavailable",
    "Watch",
    "__version__",
    "aio",
]
