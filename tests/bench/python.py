"""The load of python.sh. Each task repeats one step, with its own key, on the leader of its store.

get    reads a value of 100 bytes, linearizably
put    writes such a value
lock   acquires a free lock under a new lease, and releases it
watch  writes such a value, and waits until the task's own watch has reported it
"""

import asyncio
import contextlib
import statistics
import sys
import time

import aetcd

import distdb

VALUE = b"x" * 100


@contextlib.asynccontextmanager
async def step_of(workload, client, key):
    """Yields the step. Both clients spell it alike, except for the end of a watch."""

    async def lock():
        async with client.lock(key, ttl=10):
            pass

    async def put_and_see():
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


async def measure(workload, client, keys, seconds):
    """Returns the steps per second, and this process's CPU time per step in microseconds."""

    async def repeat(step):
        count = 0
        while time.monotonic() < began + seconds:
            await step()
            count += 1
        return count

    async with contextlib.AsyncExitStack() as stack:
        steps = [await stack.enter_async_context(step_of(workload, client, key)) for key in keys]
        began, cpu_began = time.monotonic(), time.process_time()
        count = sum(await asyncio.gather(*map(repeat, steps)))
        return count / (time.monotonic() - began), (time.process_time() - cpu_began) * 1e6 / count


def medians(runs):
    return map(statistics.median, zip(*runs))


async def main(etcd_address, workloads, times, seconds):
    host, port = etcd_address.split(":")
    print(
        "| step | tasks | distdb, per second | etcd, per second | ratio | ratios of the runs ",
        end="",
    )
    print("| client's CPU time per step, distdb | aetcd |\n|---|" + "--:|" * 7)
    async with distdb.aio.Client() as db, aetcd.Client(host, int(port)) as etcd:
        for workload in workloads.split(","):
            for tasks in (1, 64):
                keys = [f"{workload}/{task}" for task in range(tasks)]
                etcd_keys = [key.encode() for key in keys]
                ours, theirs = [], []
                for _ in range(int(times)):
                    ours.append(await measure(workload, db, keys, float(seconds)))
                    theirs.append(await measure(workload, etcd, etcd_keys, float(seconds)))
                ratios = [our[0] / their[0] for our, their in zip(ours, theirs)]
                (rate, cpu), (etcd_rate, etcd_cpu) = medians(ours), medians(theirs)
                print(
                    f"| {workload} | {tasks} | {rate:,.0f} | {etcd_rate:,.0f} "
                    f"| {rate / etcd_rate:.1f} | {min(ratios):.1f} to {max(ratios):.1f} "
                    f"| {cpu:.0f} µs | {etcd_cpu:.0f} µs |",
                    flush=True,
                )


asyncio.run(main(*sys.argv[1:]))
