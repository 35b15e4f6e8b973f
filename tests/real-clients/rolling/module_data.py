"""JSON documents, filters, sketches, vector sets and search indexes that must survive an upgrade and its rollback.

The older release creates them. Each later round adds its number to every value, so that each release also reads what the other
has written. Rounds and checks run between restarts, so no command is retried.
"""

import contextlib
import json
import struct
from collections.abc import Iterator
from unittest.mock import ANY

from launcher import resp
from launcher.servers import Trouble

# The feature level of these types and of search.
MODULES_LEVEL = 9
# A node stores a graph from 256 vectors on, and the keys do not spread quite evenly.
ITEMS_PER_SHARD = 300
# Hash tags, one in each of three shards.
TAGS = ["b", "c", "a"]
COLOURS = ["red", "green", "blue"]
GRID_WIDTH = 30
DROPPED_KEYS = 30
# Longer than the timeout of a search, so that a failure shows the server's reason.
REPLY_LIMIT_S = 15


class Client:
    """Pipelines commands to the nodes that were the primaries when it was created."""

    def __init__(self, port: int, stack: contextlib.ExitStack) -> None:
        self.ranges = [(first, last, primary[1]) for first, last, primary, *_ in resp.ask(port, "CLUSTER", "SLOTS")]
        ports = {port, *(owner for _, _, owner in self.ranges)}
        self.connections = {each: stack.enter_context(resp.Connection(each, REPLY_LIMIT_S)) for each in ports}
        self.port = port
        # The port, the command line and the expected reply of each command whose reply is unread.
        self.pending: list[tuple[int, str, object]] = []

    def expect(self, expected: object, line: str, *more: object) -> None:
        """Sends the words of `line` and then `more`: a search command to the client's own node, any other to its key's primary."""
        command, key, *rest = line.split()
        slot = resp.slot_of(key[1 : key.index("}")] if key.startswith("{") else key)
        port = self.port if command.startswith("FT.") else next(owner for first, last, owner in self.ranges if first <= slot <= last)
        self.connections[port].send(command, key, *rest, *more)
        self.pending.append((port, line, expected))

    def send(self, line: str, *more: object) -> None:
        """Like `expect`, but accepts any reply that is not an error."""
        self.expect(ANY, line, *more)

    def check_replies(self) -> None:
        for port, line, expected in self.pending:
            try:
                found = self.connections[port].receive()
            except resp.Failure as why:
                raise Trouble(f"{line} failed on {port}: {why}") from why
            if found != expected:
                raise Trouble(f"{line} on {port} returned {found!r}, expected {expected!r}")
        self.pending.clear()


@contextlib.contextmanager
def connect(port: int) -> Iterator[Client]:
    """Yields a client, and checks its replies at the end of the block."""
    with contextlib.ExitStack() as stack:
        client = Client(port, stack)
        yield client
        client.check_replies()


def point_of(item: int) -> bytes:
    return struct.pack("<2f", *divmod(item, GRID_WIDTH))


class ModuleData:
    def __init__(self, shards: int) -> None:
        self.items = range(ITEMS_PER_SHARD * shards)
        self.rounds = 0

    def create(self, client: Client) -> None:
        vector = "VECTOR HNSW 10 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 M 4 EF_CONSTRUCTION 20"
        client.send(f"FT.CREATE items PREFIX 1 item: SCHEMA name TEXT colour TAG number NUMERIC point {vector}")
        client.send("FT.CREATE documents ON JSON SCHEMA $.rounds[*] AS round NUMERIC")
        client.send("FT.ALIASADD shop items")
        for item in self.items:
            self.write_item(client, item)
        for tag in TAGS:
            client.send(f"JSON.SET {{{tag}}}json $", json.dumps({"rounds": []}))
            # The filters are so small that later rounds make them grow.
            client.send(f"BF.RESERVE {{{tag}}}bloom 0.0001 4")
            client.send(f"CF.RESERVE {{{tag}}}cuckoo 8")
            client.send(f"CMS.INITBYDIM {{{tag}}}counts 1000 4")
            client.send(f"TOPK.RESERVE {{{tag}}}top 50 200 4 0.9")
            client.send(f"TDIGEST.CREATE {{{tag}}}digest")
        self.write_round(client)

    def write_item(self, client: Client, item: int) -> None:
        name, colour = "running shoes" if item % 2 else "rain hat", COLOURS[item % len(COLOURS)]
        client.send(f"HSET item:{item} colour {colour} number {item}", "name", name, "point", point_of(item))

    def write_round(self, client: Client) -> None:
        """Adds the round's number to every value, and replaces the oldest item with a new one."""
        self.rounds = number = self.rounds + 1
        for tag in TAGS:
            client.send(f"JSON.ARRAPPEND {{{tag}}}json $.rounds {number}")
            client.send(f"BF.ADD {{{tag}}}bloom {number}")
            client.send(f"CF.ADD {{{tag}}}cuckoo {number}")
            client.send(f"CMS.INCRBY {{{tag}}}counts {number} {number}")
            client.send(f"TOPK.ADD {{{tag}}}top {number}")
            client.send(f"TDIGEST.ADD {{{tag}}}digest {number}")
            client.send(f"VADD {{{tag}}}vectors VALUES 2 -1 {number} removed NOQUANT")
            client.send(f"VADD {{{tag}}}vectors VALUES 2 10 {number} {number} NOQUANT SETATTR", json.dumps({"round": number}))
            client.expect(1, f"VREM {{{tag}}}vectors removed")
        client.expect(1, f"DEL item:{self.items.start}")
        self.write_item(client, self.items.stop)
        self.items = range(self.items.start + 1, self.items.stop + 1)

    def check_values(self, client: Client) -> None:
        numbers = list(range(1, self.rounds + 1))
        texts, present = [b"%d" % number for number in numbers], [1] * self.rounds
        for tag in TAGS:
            client.expect(b'{"rounds":[%s]}' % b",".join(texts), f"JSON.GET {{{tag}}}json")
            client.expect([0, *present], f"BF.MEXISTS {{{tag}}}bloom absent", *numbers)
            client.expect([0, *present], f"CF.MEXISTS {{{tag}}}cuckoo absent", *numbers)
            client.expect(numbers, f"CMS.QUERY {{{tag}}}counts", *numbers)
            client.expect([0, *present], f"TOPK.QUERY {{{tag}}}top absent", *numbers)
            client.expect(texts, f"TDIGEST.BYRANK {{{tag}}}digest", *range(self.rounds))
            client.expect(texts, f"VSIM {{{tag}}}vectors VALUES 2 1 0 COUNT {self.rounds + 1}")
            client.expect(texts[-1:], f"VSIM {{{tag}}}vectors VALUES 2 1 0 FILTER .round=={self.rounds}")

    def check_searches(self, client: Client) -> None:
        client.expect([len(TAGS)], "FT.SEARCH documents", f"@round:[{self.rounds} +inf]", "LIMIT", 0, 0)
        shoes = [b"item:%d" % item for item in self.items if item % 2]
        client.expect([len(shoes), *shoes[:10]], "FT.SEARCH shop shoe NOCONTENT SORTBY number")
        red_sum = sum(item for item in self.items if COLOURS[item % len(COLOURS)] == "red")
        group = [b"colour", b"red", b"sum", b"%d" % red_sum]
        client.expect([1, group], "FT.AGGREGATE items @colour:{red} GROUPBY 1 @colour REDUCE SUM 1 @number AS sum")
        for item in (self.items[0], self.items[-1]):
            nearest = ["*=>[KNN 1 @point $point]", "PARAMS", 2, "point", point_of(item), "NOCONTENT", "DIALECT", 2]
            client.expect([1, b"item:%d" % item], "FT.SEARCH items", *nearest)


def check_drop_with_documents(client: Client) -> None:
    """Checks that `FT.DROPINDEX DD` deletes the index's keys on every shard, and no key of another type."""
    client.send("FT.CREATE dropped PREFIX 1 dropped: SCHEMA colour TAG")
    client.send("SET dropped:string kept")
    for number in range(DROPPED_KEYS):
        client.send(f"HSET dropped:{number} colour red")
    client.check_replies()
    client.expect([DROPPED_KEYS], "FT.SEARCH dropped @colour:{red} LIMIT 0 0")
    client.expect("OK", "FT.DROPINDEX dropped DD")
    client.check_replies()
    for number in range(DROPPED_KEYS):
        client.expect(0, f"EXISTS dropped:{number}")
    client.expect(b"kept", "GET dropped:string")
