"""The exceptions of the package."""

from __future__ import annotations

from typing import Literal

Applied = Literal["no", "yes", "unknown"]


class Error(Exception):
    """An operation has failed.

    `code` names the cause: an error code of the protocol, or one of "no_daemon", "disconnected",
    "protocol", "configuration", "closed", "entered", "deadlock", "inherited", "empty" and
    "already_done".

    `applied` says whether a write took effect: "no", "yes" or "unknown". Repeat a write only after
    "no", or with `once`.
    """

    def __init__(self, message: str, code: str = "internal", applied: Applied = "no") -> None:
        super().__init__(message)
        self.code = code
        self.applied = applied


class Invalid(Error, ValueError):
    """The request is malformed, too large, or not possible in the mode of its key."""


class Denied(Error, PermissionError):
    """The access rules forbid the request."""


class Unavailable(Error, ConnectionError):
    """No node could serve the request within the timeout. A later attempt may succeed."""


class Timeout(Error, TimeoutError):
    """The answer, or the next item of a stream, has not come in time."""


class ConditionFailed(Error):
    """A condition of the write was false, and nothing has changed."""


class Fenced(ConditionFailed):
    """The write's lock has had a later holder, or its item is lost. A retry would fail too."""


class Busy(Error):
    """Another client has held the lock for longer than this one could wait."""


class LeaseLost(Error):
    """The lease, or the lock or item under it, may have passed to another client."""


class Compacted(Error):
    """The history no longer has the changes that a watch or a read needs."""

    compact_revision: int | None = None
    """The oldest revision that the history still has."""


class Empty(Error):
    """The queue had no item within the time that `take` could wait."""


class AlreadyDone(Error):
    """The job of `once` has already succeeded in this period."""


class Closed(Error):
    """The object has already been closed, released or completed."""


_CODES: dict[type[Error], str] = {
    Invalid: "bad_request too_large mode_mismatch unknown_op",
    Denied: "denied",
    Unavailable: "no_daemon disconnected no_leader no_quorum not_ready leader_lost shutting_down "
    "overloaded behind removed",
    Timeout: "timeout",
    ConditionFailed: "condition_failed",
    Busy: "busy",
    LeaseLost: "lease_lost",
    Compacted: "compacted",
    Empty: "empty",
    AlreadyDone: "already_done",
    Closed: "closed",
}
# src/failure.rs chooses from these. Any other code is a plain Error.
CLASSES = {code: kind for kind, codes in _CODES.items() for code in codes.split()}

# Tracebacks then show the name under which a program catches the exception.
for _kind in (Error, Fenced, *_CODES):
    _kind.__module__ = "distdb"
