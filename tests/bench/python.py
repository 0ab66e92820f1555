"""The load of python.sh. Each task repeats one step, on the leader or primary of its store.

Beside etcd, each task has its own key:

get    reads a value of 100 bytes, linearizably
put    writes such a value
lock   acquires a free lock under a new lease, and releases it
watch  writes such a value, and waits until the task's own watch has reported it

Beside Valkey, all tasks share one queue:

queue  takes an item of 100 bytes from a backlog, and completes it
"""

import asyncio
import contextlib
import functools
import itertools
import math
import statistics
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from typing import NamedTuple, Union

import aetcd
import valkey.asyncio

import distdb

VALUE = b"x" * 100
QUEUE = "backlog"
# The size of the backlog for each second of a run. A store that is faster ends its run early.
ITEMS_PER_SECOND_MAX = 10_000
CONCURRENT_PUSHES = 100

Step = Callable[[], Awaitable[object]]
KeyClient = Union[distdb.aio.Client, aetcd.Client]


class Figures(NamedTuple):
    steps_per_second: float
    # The CPU time of this process, not of the servers.
    cpu_us_per_step: float


class DistdbBacklog:
    def __init__(self, client: distdb.aio.Client) -> None:
        self.client = client
        self.queue = client.queue(QUEUE)

    async def length(self) -> int:
        return len(await self.client.list(f"queue/{QUEUE}/items/", keys_only=True))

    async def push(self, count: int) -> None:
        await asyncio.gather(*(self.queue.push(VALUE) for _ in range(count)))

    async def take_and_complete(self, task: int) -> None:
        async with self.queue.take():
            pass


class ValkeyBacklog:
    """Valkey's pattern for a reliable queue: an item stays in its task's list until it is done."""

    def __init__(self, client: valkey.asyncio.Valkey) -> None:
        self.client = client

    async def length(self) -> int:
        return await self.client.llen(QUEUE)

    async def push(self, count: int) -> None:
        await self.write("RPUSH", QUEUE, *[VALUE] * count)

    async def take_and_complete(self, task: int) -> None:
        taken = f"taken/{task}"
        item = await self.write("BLMOVE", QUEUE, taken, "LEFT", "RIGHT", 0)
        await self.write("LREM", taken, 1, item)

    async def write(self, *command: object) -> object:
        """Returns the result once a replica has the write, too. It takes one round trip."""
        pipeline = self.client.pipeline(transaction=False)
        result, _ = await pipeline.execute_command(*command).wait(1, 0).execute()
        return result


@contextlib.asynccontextmanager
async def step_of(workload: str, client: KeyClient, key: Union[str, bytes]) -> AsyncIterator[Step]:
    """Yields the step. Both clients spell it alike, except for the end of a watch."""

    async def lock() -> None:
        async with client.lock(key, ttl=10):
            pass

    async def put_and_see() -> None:
        await client.put(key, VALUE)
        await events.__anext__()

    await client.put(key, VALUE)
    if workload == "get":
        yield lambda: client.get(key)
    elif workload == "put":
        yield lambda: client.put(key, VALUE)
    elif workload == "lock":
        # aetcd's lock is the key of its name.
        await client.delete(key)
        yield lock
    elif workload == "watch":
        watch = await client.watch(key)
        events = watch.__aiter__()
        yield put_and_see
        if isinstance(watch, distdb.aio.Watch):
            watch.close()
        else:
            await watch.cancel()
    else:
        sys.exit(f"there is no workload {workload!r}")


async def measure(steps: Sequence[Step], seconds: float, count_max: float = math.inf) -> Figures:
    """Repeats each step in a task of its own, for `seconds` or `count_max` times in all."""
    count = 0

    async def repeat(step: Step) -> None:
        nonlocal count
        while count < count_max and time.monotonic() < began + seconds:
            count += 1
            await step()

    began = time.monotonic()
    cpu_began = time.process_time()
    await asyncio.gather(*map(repeat, steps))
    cpu_us = (time.process_time() - cpu_began) * 1e6
    return Figures(count / (time.monotonic() - began), cpu_us / count)


async def measure_keys(client: KeyClient, workload: str, tasks: int, seconds: float) -> Figures:
    keys = [f"{workload}/{task}" for task in range(tasks)]
    if isinstance(client, aetcd.Client):
        keys = [key.encode() for key in keys]
    async with contextlib.AsyncExitStack() as stack:
        steps = [await stack.enter_async_context(step_of(workload, client, key)) for key in keys]
        return await measure(steps, seconds)


async def measure_backlog(
    backlog: Union[DistdbBacklog, ValkeyBacklog], tasks: int, seconds: float
) -> Figures:
    items = math.ceil(ITEMS_PER_SECOND_MAX * seconds)
    for missing in range(items - await backlog.length(), 0, -CONCURRENT_PUSHES):
        await backlog.push(min(missing, CONCURRENT_PUSHES))
    steps = [functools.partial(backlog.take_and_complete, task) for task in range(tasks)]
    return await measure(steps, seconds, items)


async def measure_distdb(
    db: distdb.aio.Client, workload: str, tasks: int, seconds: float
) -> Figures:
    if workload == "queue":
        return await measure_backlog(DistdbBacklog(db), tasks, seconds)
    return await measure_keys(db, workload, tasks, seconds)


@contextlib.asynccontextmanager
async def open_peer(
    peer: str, address: str
) -> AsyncIterator[Callable[[str, int, float], Awaitable[Figures]]]:
    """Yields the function that measures the peer, given a workload, the tasks and the seconds."""
    if peer == "etcd":
        host, port = address.split(":")
        async with aetcd.Client(host, int(port)) as client:
            yield functools.partial(measure_keys, client)
    else:
        async with valkey.asyncio.Valkey(unix_socket_path=address) as client:
            yield lambda _, tasks, seconds: measure_backlog(ValkeyBacklog(client), tasks, seconds)


def medians(runs: Sequence[Figures]) -> Figures:
    return Figures(*map(statistics.median, zip(*runs)))


def row(workload: str, tasks: int, ours: Sequence[Figures], theirs: Sequence[Figures]) -> str:
    ratios = [our.steps_per_second / their.steps_per_second for our, their in zip(ours, theirs)]
    rate, cpu_us = medians(ours)
    peer_rate, peer_cpu_us = medians(theirs)
    return (
        f"| {workload} | {tasks} | {rate:,.0f} | {peer_rate:,.0f} "
        f"| {rate / peer_rate:.1f} | {min(ratios):.1f} to {max(ratios):.1f} "
        f"| {cpu_us:.0f} µs | {peer_cpu_us:.0f} µs |"
    )


async def print_table(
    peer: str, address: str, workloads: Iterable[str], times: int, seconds: float
) -> None:
    print(
        f"\n| step | tasks | distdb, per second | {peer}, per second | ratio | ratios of the runs "
        f"| client's CPU time per step, distdb | for {peer} |\n|---|" + "--:|" * 7
    )
    async with distdb.aio.Client() as db, open_peer(peer, address) as measure_peer:
        for workload, tasks in itertools.product(workloads, (1, 64)):
            ours, theirs = [], []
            for _ in range(times):
                ours.append(await measure_distdb(db, workload, tasks, seconds))
                theirs.append(await measure_peer(workload, tasks, seconds))
            print(row(workload, tasks, ours, theirs), flush=True)


if __name__ == "__main__":
    times, seconds, peer, address, *workloads = sys.argv[1:]
    asyncio.run(print_table(peer, address, workloads, int(times), float(seconds)))
