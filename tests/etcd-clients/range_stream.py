"""Compares RangeStream with Range on the server at $ENDPOINT, which is of the kind $STORE.

scenarios/range-stream.bash runs these tests. The first fills the store for the others.
"""

import os
import random
import subprocess
import time
from collections import Counter

import grpc
import pytest
from aetcd.rpc import rpc_pb2 as rpc
from aetcd.rpc import rpc_pb2_grpc as services

Request = rpc.RangeRequest
IS_ETCD = os.environ["STORE"] == "etcd"
SEED = 1
# More than the 10,000 keys of a page of distdbd, and more than the 2 MiB of one.
SMALL_KEYS = [b"small/%d" % number for number in range(12_000)]
LARGE_KEYS = [b"large/%02d" % number for number in range(24)]
BINARY_KEYS = [b"\0", b"large/\xff", b"small/1\0", b"small/3\n", b"\xff" * 2_000, b"\xff\xff"]
BOUNDS = [b"\0", b"large/", b"large0", b"small/", b"small/2", b"small0", b"\xff"]
FILTERS = ["min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"]
EVERYTHING = Request(key=b"\0", range_end=b"\0")
COMPACTED = (grpc.StatusCode.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")
DENIED = (grpc.StatusCode.PERMISSION_DENIED, "etcdserver: permission denied")


class Client:
    """One connection. With `has_small_window`, the server can send only 64 KiB ahead."""

    def __init__(self, has_small_window=False):
        options = {
            "grpc.max_receive_message_length": -1,
            "grpc.use_local_subchannel_pool": 1,
            "grpc.http2.bdp_probe": int(not has_small_window),
        }
        channel = grpc.insecure_channel(os.environ["ENDPOINT"], list(options.items()))
        self.kv = services.KVStub(channel)
        self.auth = services.AuthStub(channel)
        self.metadata = []
        # aetcd knows no RangeStreamResponse. ResponseOp also has a RangeResponse as its field 1.
        self.range_stream = channel.unary_stream(
            "/etcdserverpb.KV/RangeStream",
            Request.SerializeToString,
            lambda message: rpc.ResponseOp.FromString(message).response_range,
        )

    def range(self, request):
        return self.kv.Range(request, metadata=self.metadata)

    def chunks(self, request):
        return self.range_stream(request, metadata=self.metadata)

    def put(self, pairs):
        puts = [rpc.RequestOp(request_put={"key": key, "value": value}) for key, value in pairs]
        return self.kv.Txn(rpc.TxnRequest(success=puts)).header.revision


def test_fill_the_store():
    client = Client()
    draw = random.Random(SEED)
    for start in range(0, len(SMALL_KEYS), 100):
        client.put((key, draw.randbytes(draw.randrange(9))) for key in SMALL_KEYS[start:][:100])
    for key in LARGE_KEYS + BINARY_KEYS:
        client.put([(key, draw.randbytes(draw.choice([0, 600, 200_000, 1_400_000])))])
    for _ in range(40):
        client.put((key, b"text") for key in draw.sample(SMALL_KEYS, 50))
        client.kv.DeleteRange(rpc.DeleteRangeRequest(key=draw.choice(SMALL_KEYS)))
    assert len(list(client.chunks(EVERYTHING))) > 4


def test_random_requests():
    outcomes = compare_random_requests(Client(), 300)
    assert min(outcomes[kind] for kind in ["none", "one chunk", "chunks", "limited"]) > 5
    assert min(outcomes[kind] for kind in ["UNIMPLEMENTED", "OUT_OF_RANGE", "INVALID_ARGUMENT"]) > 0


@pytest.mark.parametrize("limit", [1, 9_999, 10_000, 11_000, 20_000])
def test_without_an_order_only_the_first_keys_are_sorted(limit):
    client = Client()
    request = Request(key=b"small/", range_end=b"small0", limit=limit, sort_target=Request.VERSION)
    first = client.range(Request(key=request.key, range_end=request.range_end, limit=limit + 1))
    found = client.range(request)
    step = client.kv.Txn(rpc.TxnRequest(success=[{"request_range": request}])).responses[0]
    assert found.kvs == step.response_range.kvs
    assert (found.count, found.more) == (first.count, first.count > limit)
    assert {pair.key for pair in found.kvs} <= {pair.key for pair in first.kvs}
    assert [pair.version for pair in found.kvs] == sorted(p.version for p in first.kvs)[:limit]


def test_writes_in_mid_stream_are_not_seen():
    client = Client()
    expected = client.range(EVERYTHING)
    chunks = Client(has_small_window=True).chunks(EVERYTHING)
    first = next(chunks)
    client.put([(b"small/new", b"new"), (SMALL_KEYS[-1], b"changed")])
    client.kv.DeleteRange(rpc.DeleteRangeRequest(key=b"small/8", range_end=b"small/81"))
    assert_equal(merge([first, *chunks]), expected)


def test_clients_that_do_not_read_hold_up_nobody_and_miss_nothing():
    client = Client()
    expected = client.range(EVERYTHING)
    slow = Client(has_small_window=True)
    streams = [slow.chunks(EVERYTHING) for _ in range(150)]
    firsts = [next(stream) for stream in streams]
    # After a second, the gateway drops the page of a client that does not read.
    time.sleep(2.5)
    assert_equal(merge(list(client.chunks(EVERYTHING))), expected)
    assert_equal(client.range(EVERYTHING), expected)
    for first, stream in zip(firsts[:3], streams, strict=False):
        assert_equal(merge([first, *stream]), expected)
    for stream in streams:
        stream.cancel()


def test_a_pause_does_not_change_which_keys_are_sorted():
    client = Client()
    # The first 41 keys are the oldest and the newest, so all others sort between them.
    for number in [*range(20), *range(41, 60), *range(20, 41)]:
        client.put([(b"paused/%02d" % number, b"v" * 30_000)])
    # etcd sorts each chunk by itself, and then skips or repeats keys.
    target = Request.KEY if IS_ETCD else Request.MOD
    # The 41 keys that are sorted fit into one page, but not into one chunk.
    request = Request(key=b"paused/", range_end=b"paused0", limit=40, sort_target=target)
    stream = Client(has_small_window=True).chunks(request)
    first = next(stream)
    time.sleep(2.5)
    assert_equal(merge([first, *stream]), client.range(request))


def test_a_compaction_in_mid_stream_gives_all_or_an_error():
    client = Client()
    expected = client.range(EVERYTHING)
    stream = Client(has_small_window=True).chunks(EVERYTHING)
    chunks = [next(stream)]
    revision = client.put([(SMALL_KEYS[-1], b"compacted")])
    client.kv.Compact(rpc.CompactionRequest(revision=revision, physical=True))
    # distdbd keeps the revision of an unfinished list for a while, and etcd does not.
    if outcome_of(lambda: chunks.extend(stream)) == COMPACTED:
        pairs = [pair for chunk in chunks for pair in chunk.kvs]
        assert pairs == expected.kvs[: len(pairs)]
        assert not any(chunk.HasField("header") for chunk in chunks)
    else:
        assert_equal(merge(chunks), expected)
    past = Request(key=b"\0", range_end=b"\0", revision=revision - 1)
    assert outcome_of(lambda: list(client.chunks(past))) == COMPACTED


def test_a_restricted_gateway_streams_what_it_may_read():
    client = Client()
    keys = [pair.key for pair in merge(list(client.chunks(EVERYTHING))).kvs]
    assert {key[:7] for key in keys if not key.startswith(b"large/")} == {b"small/1", b"small/3"}
    assert compare_random_requests(client, 200)["chunks"] > 5


def test_a_restricted_stream_fails_if_its_keys_become_hidden():
    stream = Client(has_small_window=True).chunks(EVERYTHING)
    next(stream)
    rule = ["70001", "read", "large/"]
    subprocess.run([os.environ["DISTDBCTL"], "access", "remove", "--yes", *rule], check=True)
    assert outcome_of(lambda: list(stream)) == DENIED


def test_a_login_is_needed_for_keys_but_not_for_the_status():
    client = Client()
    assert client.auth.AuthStatus(rpc.AuthStatusRequest()).enabled
    assert outcome_of(lambda: list(client.chunks(EVERYTHING)))[1].endswith("user name is empty")
    login = client.auth.Authenticate(rpc.AuthenticateRequest(name="app", password="app-password"))
    client.metadata = [("token", login.token)]
    assert client.auth.AuthStatus(rpc.AuthStatusRequest(), metadata=client.metadata).enabled
    assert outcome_of(lambda: list(client.chunks(EVERYTHING))) == DENIED
    outcomes = compare_random_requests(client, 200)
    assert min(outcomes["PERMISSION_DENIED"], outcomes["one chunk"] + outcomes["chunks"]) > 5


def compare_random_requests(client, count):
    """Returns how often each kind of outcome has occurred."""
    draw = random.Random(SEED)
    latest = client.range(Request(key=b"small/1")).header.revision
    return Counter(compare(client, random_request(draw, latest)) for _ in range(count))


def random_request(draw, latest):
    def bound():
        return draw.choice(draw.choice([BOUNDS, BOUNDS, SMALL_KEYS, LARGE_KEYS, BINARY_KEYS]))

    def sometimes(choices, one_in):
        return draw.choice(choices) if draw.randrange(one_in) == 0 else 0

    bounds = [bound(), bound()]
    key, end = draw.choice([sorted(bounds)] * 6 + [bounds, (bound(), b"\0"), (bound(), b"")])
    request = Request(
        key=b"" if sometimes([True], 50) else key,
        range_end=end,
        limit=sometimes([-1, 1, 2, 7, 500, 9_999, 10_000, 10_001, 2**63 - 1], 2),
        revision=sometimes([-1, latest, latest + 1, *draw.choices(range(1, latest), k=5)], 3),
        sort_order=sometimes([Request.ASCEND] * 3 + [Request.DESCEND, 7], 5),
        sort_target=sometimes([1, 2, 3, 4, 9], 5),
        serializable=bool(sometimes([True], 4)),
        keys_only=bool(sometimes([True], 4)),
        count_only=bool(sometimes([True], 10)),
        **{draw.choice(FILTERS): sometimes([-1, 1, latest], 15)},
    )
    # Without an order, etcd sorts each chunk by itself, and then skips or repeats keys.
    if IS_ETCD and request.sort_order == Request.NONE:
        request.sort_target = Request.KEY
    return request


def compare(client, request):
    """Checks the stream of one request, and returns the kind of its outcome."""
    print(request)
    expected = outcome_of(lambda: client.range(request))
    is_invalid = isinstance(expected, tuple) and expected[0] == grpc.StatusCode.INVALID_ARGUMENT
    if not is_invalid and (option := unsupported_option(request)):
        expected = (grpc.StatusCode.UNIMPLEMENTED, f"RangeStream does not support {option}")
    chunks = outcome_of(lambda: list(client.chunks(request)))
    if isinstance(expected, tuple):
        assert chunks == expected
        return expected[0].name
    assert_equal(merge(chunks), expected)
    if expected.more:
        return "limited"
    return "chunks" if len(chunks) > 1 else "one chunk" if expected.kvs else "none"


def unsupported_option(request):
    is_by_key = (request.sort_order, request.sort_target) == (Request.ASCEND, Request.KEY)
    if request.sort_order != Request.NONE and not is_by_key:
        return "custom sort orders"
    return "revision filters" if any(getattr(request, name) for name in FILTERS) else None


def outcome_of(call):
    """Returns the result of a call, or the code and the text of its error."""
    try:
        return call()
    except grpc.RpcError as error:
        return error.code(), error.details()


def merge(chunks):
    """Checks the form of a complete stream, and returns its answer."""
    merged = rpc.RangeResponse()
    for chunk in chunks:
        assert (merged.HasField("header"), merged.count, merged.more) == (False, 0, False)
        assert len(chunk.kvs) > 0 or len(chunks) == 1
        assert IS_ETCD or chunk.ByteSize() < 4 * 1024 * 1024
        merged.MergeFrom(chunk)
    return merged


def assert_equal(found, expected):
    """Compares two answers without printing their megabytes."""
    summaries = [(each.header, len(each.kvs), each.count, each.more) for each in (found, expected)]
    assert summaries[0] == summaries[1]
    are_pairs_equal = found.kvs == expected.kvs
    assert are_pairs_equal
