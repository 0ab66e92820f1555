"""The values that operations return. src/results.rs fills in all their fields by name."""

from __future__ import annotations

import warnings
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Literal


@dataclass(frozen=True)
class Entry:
    """A key with its value. `Entry("color", b"blue")` builds one for a test."""

    key: str
    value: bytes
    create_revision: int = 1
    mod_revision: int = 1
    """The revision at which the key was last written."""
    version: int = 1
    """The number of writes since the key was created."""
    lease: str | None = None
    conflict: bool = False
    """Whether `get` has found concurrent values in causal mode. `value` is then only one."""
    siblings: tuple[bytes, ...] = ()
    """All values of a conflict, or the elements of a set."""

    def __bool__(self) -> bool:
        """Returns True, because the key exists. Warns if the value spells false."""
        # The extension module imports this one while it is loaded.
        from ._native import parse_flag

        if self.value and parse_flag(self.value) is False:
            message = (
                "an Entry is true even though its value spells false; to read a setting, call a "
                "follower's flag(key, default), and to test for a key, write `is not None`"
            )
            warnings.warn(message, stacklevel=2)
        return True

    @property
    def text(self) -> str:
        """The value as text. Raises UnicodeDecodeError if it is not UTF-8."""
        return self.value.decode()


@dataclass(frozen=True)
class Omitted:
    """The kinds of key that a list, a watch or a follower leaves out."""

    forbidden: bool = False
    """Whether the user may read only a part of the keys, even if the rest has none."""
    binary: int = 0
    """The number of keys that are not text. This package does not return such keys."""
    other_modes: bool = False
    """Whether the read sees only raft mode, and a part of its range is in another mode."""


class Entries(list[Entry]):
    """A list of entries, with the `revision` at which they were read.

    `more` is true if the answer to a transaction had no room for all keys of the range.
    `omitted` says which kinds of key are left out. It is None in a transaction, and if the daemon
    is of 0.8.0.
    """

    def __init__(
        self,
        entries: Iterable[Entry] = (),
        revision: int = 0,
        more: bool = False,
        omitted: Omitted | None = None,
    ) -> None:
        super().__init__(entries)
        self.revision = revision
        self.more = more
        self.omitted = omitted


@dataclass(frozen=True)
class Event:
    """A change of one key. Its `kind` is "expire" if the key's lease has ended."""

    kind: Literal["put", "delete", "expire"]
    key: str
    value: bytes | None
    """The new value, or None if the key was removed."""
    revision: int
    previous: bytes | None = None
    """The old value, if there was one and the watch has asked for it."""

    @property
    def text(self) -> str | None:
        """The new value as text, or None. Raises UnicodeDecodeError if it is not UTF-8."""
        return None if self.value is None else self.value.decode()


@dataclass(frozen=True)
class Changes:
    """The events of one revision. A watch that starts at `revision + 1` misses nothing."""

    events: tuple[Event, ...]
    revision: int


@dataclass(frozen=True)
class Leader:
    """The leader of an election: the value that it has published, and its fencing token."""

    value: bytes
    token: int

    @property
    def text(self) -> str:
        """The value as text. Raises UnicodeDecodeError if it is not UTF-8."""
        return self.value.decode()


@dataclass(frozen=True)
class TxnResult:
    """The result of a transaction. It is true if the conditions held."""

    succeeded: bool
    revision: int
    results: tuple[Any, ...]
    """The result of each Op of the branch that was applied, or a TooLong."""

    def __bool__(self) -> bool:
        return self.succeeded


@dataclass(frozen=True)
class TooLong:
    """Stands for a value that did not fit into a transaction's answer. Read it at `revision`."""

    revision: int
