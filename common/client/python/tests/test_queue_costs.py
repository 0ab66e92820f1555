"""What an item of a backlog costs, however many workers there are."""

import asyncio
import contextlib
import json

import distdb
from nodes import PATIENCE

ITEMS = 800


class Relay:
    """Counts the requests and bytes between clients and a node."""

    def __init__(self, node):
        self.node = node
        self.socket = node.folder / "relay.sock"
        self.requests = 0
        self.bytes = 0

    async def serve(self, reader, writer):
        from_node, to_node = await asyncio.open_unix_connection(self.node.socket)
        with contextlib.closing(writer), contextlib.closing(to_node):
            answers = asyncio.create_task(self.copy(from_node, writer, is_request=False))
            await self.copy(reader, to_node, is_request=True)
            answers.cancel()

    async def copy(self, reader, writer, *, is_request):
        while data := await reader.read(1 << 16):
            self.bytes += len(data)
            self.requests += data.count(b"\n") if is_request else 0
            writer.write(data)


def last_index(node):
    return json.loads(node.ctl("call", "status"))["result"]["last_index"]


async def work_off(node, workers):
    """Returns the requests, log entries and bytes for each item."""
    relay = Relay(node)
    async with await asyncio.start_unix_server(relay.serve, relay.socket):
        client = distdb.aio.Client(relay.socket, timeout=PATIENCE)
        with contextlib.closing(client):
            queue = client.queue("backlog")
            for _ in range(ITEMS):
                await queue.push("item")
            assert relay.requests <= ITEMS + 1

            async def work():
                for _ in range(ITEMS // workers):
                    item = await queue.take(ttl=3600)
                    await item.complete()

            relay.requests = relay.bytes = 0
            before = last_index(node)
            await asyncio.gather(*(work() for _ in range(workers)))
            entries = last_index(node) - before
            return relay.requests / ITEMS, entries / ITEMS, relay.bytes / ITEMS


def test_an_item_costs_two_requests_and_two_entries_with_2_and_400_workers(node):
    few, many = (asyncio.run(work_off(node, workers)) for workers in (2, 400))
    for requests, entries, _ in (few, many):
        # The client asks for its cluster, and the leader adds a few entries of its own.
        assert requests < 2.1
        assert entries < 2.2
    assert many[2] < 1.1 * few[2] < 1500
    assert node.ctl("queue", "list", "backlog") == ""
