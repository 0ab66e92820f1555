"""A service that follows feature flags, registers itself, and elects one leader.

Start it several times: python3 service.py INSTANCE ADDRESS
Then try: distdbctl put flags/greeting hello
"""

import asyncio
import contextlib
import signal
import sys

import distdb


async def show_flags(db: distdb.aio.Client) -> None:
    """Prints the flags at each change. A request handler would just read `flags`."""
    async with db.follow("flags/") as flags:
        while True:
            values = {key: entry.text for key, entry in flags.items()}
            print("flags", values, "current" if flags.is_current() else "stale", flush=True)
            await flags.wait_changed()


async def lead(db: distdb.aio.Client, instance: str) -> None:
    """Stands for election, and again whenever the leadership is lost."""
    while True:
        with contextlib.suppress(distdb.LeaseLost, distdb.Fenced):
            async with db.elect("web-leader", instance) as leadership:
                await db.put("web/leader", instance)
                print("leading", flush=True)
                await leadership.wait_lost()
        print("no longer leading", flush=True)


async def main(instance: str, address: str) -> None:
    """Runs until a signal, which removes the registration and gives up the leadership."""
    if task := asyncio.current_task():
        for number in (signal.SIGINT, signal.SIGTERM):
            task.get_loop().add_signal_handler(number, task.cancel)
    db = distdb.aio.Client()
    async with db.lock("web-schema"):
        if await db.get("web/schema") is None:
            await db.put("web/schema", "1")
            print("created the schema", flush=True)
    async with db.register("web", address, instance):
        await asyncio.gather(show_flags(db), lead(db, instance))


if __name__ == "__main__":
    with contextlib.suppress(asyncio.CancelledError):
        asyncio.run(main(*sys.argv[1:]))
