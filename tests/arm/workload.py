"""Seeded writes to every data type, and the reads that show the result. All keys of a group share a hash tag."""

import json
import random
import struct
from collections.abc import Iterator

Command = tuple[object, ...]

# With two shards, `b` is in the first and `a` in the second.
TAGS = ["b", "a"]
DIMENSIONS = 24
# A node stores the graph of an index from 256 vectors on.
DOCUMENTS_PER_ROUND = 300
# Enough for each collection to leave its compact encoding.
ELEMENTS_PER_ROUND = 600
WORDS = ["red", "green", "blue", "running", "shoes", "rain", "hat", "wool", "café", "ёлка"]
EXPIRY_MS = 4_000_000_000_000
SCRIPT = """
local text = string.format('%x %d %.17g %s', -1, 2^63, ARGV[1] % 0.1, tostring(0/0))
local packed = struct.pack('>bHd', -3, 65535, ARGV[1]) .. cmsgpack.pack({-1, 2^53, 0.5}) .. cjson.encode({1e100, bit.tobit(2^40 + 5)})
return redis.call('APPEND', KEYS[1], text .. packed .. string.char(200))
"""


def vector(rng: random.Random) -> bytes:
    return struct.pack(f"<{DIMENSIONS}f", *(rng.uniform(-1, 1) for _ in range(DIMENSIONS)))


def creations() -> Iterator[Command]:
    field = f"VECTOR HNSW 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE"
    yield tuple(f"FT.CREATE documents PREFIX 2 {{a}}document: {{b}}document: SCHEMA text TEXT price NUMERIC v {field}".split())
    for tag in TAGS:
        for line in [
            "BF.RESERVE {}bloom 0.001 100",
            "CF.RESERVE {}cuckoo 4000",
            "CMS.INITBYPROB {}counts 0.01 0.01",
            "TOPK.RESERVE {}top 10 2000 5 0.9",
            "TDIGEST.CREATE {}digest",
            "XGROUP CREATE {}stream group 0 MKSTREAM",
            "JSON.SET {}json $ []",
        ]:
            yield tuple(line.replace("{}", f"{{{tag}}}").split())


def writes(rng: random.Random, round_number: int) -> Iterator[Command]:
    for tag in TAGS:
        yield from writes_to_group(rng, round_number, f"{{{tag}}}")


def writes_to_group(rng: random.Random, round_number: int, group: str) -> Iterator[Command]:
    numbers = [rng.randrange(-(2**62), 2**62) >> rng.randrange(62) for _ in range(ELEMENTS_PER_ROUND)]
    names = [f"{rng.choice(WORDS)}:{number}" for number in numbers]
    scores = [rng.uniform(-1, 1) * 10 ** rng.randrange(-9, 9) for _ in numbers]
    for size, count in [("small", 3), ("large", ELEMENTS_PER_ROUND)]:
        yield "RPUSH", f"{group}list:{size}", *numbers[:count], *names[:count]
        yield "SADD", f"{group}integers:{size}", *numbers[:count]
        yield "SADD", f"{group}set:{size}", *names[:count]
        yield "HSET", f"{group}hash:{size}", *(word for pair in zip(names[:count], numbers, strict=False) for word in pair)
        yield "HPEXPIREAT", f"{group}hash:{size}", EXPIRY_MS, "FIELDS", 1, names[0]
        yield "ZADD", f"{group}zset:{size}", *(word for pair in zip(scores[:count], names, strict=False) for word in pair)
        yield "PFADD", f"{group}hyperloglog:{size}", *(f"{name}{copy}" for name in names[:count] for copy in range(5))
    yield "SET", f"{group}string", rng.randbytes(70_000), "PXAT", EXPIRY_MS
    yield "INCRBYFLOAT", f"{group}float", f"{rng.uniform(-9, 9):.17f}"
    yield "BITFIELD", f"{group}bits", "INCRBY", "i7", rng.randrange(999), 100, "SET", "u33", 5, rng.randrange(2**33)
    yield "EVAL", SCRIPT, 1, f"{group}script", rng.random()
    yield "ARSET", f"{group}array", round_number * 10_000, *names, *numbers
    yield "JSON.ARRAPPEND", f"{group}json", "$", json.dumps({"names": names[:50], "numbers": numbers[:50], "scores": scores[:50]})
    yield "BF.MADD", f"{group}bloom", *names
    yield "CF.INSERT", f"{group}cuckoo", "ITEMS", *names[:100]
    yield "CMS.INCRBY", f"{group}counts", *(word for name in names for word in (name, 3))
    yield "TOPK.INCRBY", f"{group}top", WORDS[round_number], round_number + 1
    yield "TDIGEST.ADD", f"{group}digest", *scores
    for index, name in enumerate(names[:40], 1):
        yield "XADD", f"{group}stream", f"{round_number + 1}-{index}", "name", name, "number", numbers[index]
        yield "GEOADD", f"{group}places", rng.uniform(13, 14), rng.uniform(52, 53), name
        yield "FT.SUGADD", f"{group}suggestions", name, rng.uniform(1, 9)
        yield "TS.ADD", f"{group}series", round_number * 1000 + index, round(rng.uniform(1, 9), index % 20)
        for quantisation in ["NOQUANT", "Q8", "BIN"]:
            yield "VADD", f"{group}vectors:{quantisation}", "FP32", vector(rng), name, quantisation
    yield "XREADGROUP", "GROUP", "group", "reader", "COUNT", 5, "STREAMS", f"{group}stream", ">"
    for index in range(DOCUMENTS_PER_ROUND):
        text = " ".join(rng.choices(WORDS, k=4))
        yield "HSET", f"{group}document:{round_number}:{index}", "text", text, "price", rng.random(), "v", vector(rng)


def reads(rng: random.Random) -> Iterator[Command]:
    """Yields reads whose replies depend on neither the order in a hash table nor the shape of a graph."""
    for group in (f"{{{tag}}}" for tag in TAGS):
        for size in ["small", "large"]:
            yield "LRANGE", f"{group}list:{size}", 0, -1
            yield "SORT_RO", f"{group}integers:{size}", "ALPHA"
            yield "SCARD", f"{group}set:{size}"
            yield "HLEN", f"{group}hash:{size}"
            yield "ZRANGE", f"{group}zset:{size}", 0, -1, "WITHSCORES"
            yield "PFCOUNT", f"{group}hyperloglog:{size}"
        for name in ["string", "float", "bits", "script"]:
            yield "GET", f"{group}{name}"
        yield "PEXPIRETIME", f"{group}string"
        yield "BITCOUNT", f"{group}string"
        yield "DIGEST", f"{group}string"
        yield "ARGETRANGE", f"{group}array", 0, 2000
        yield "JSON.GET", f"{group}json"
        yield "BF.INFO", f"{group}bloom"
        yield "BF.MEXISTS", f"{group}bloom", *range(2000)
        yield "CF.MEXISTS", f"{group}cuckoo", *range(2000)
        yield "CMS.QUERY", f"{group}counts", *range(200)
        yield "TOPK.LIST", f"{group}top", "WITHCOUNT"
        yield "TDIGEST.QUANTILE", f"{group}digest", 0.01, 0.5, 0.99
        yield "XRANGE", f"{group}stream", "-", "+"
        yield "XPENDING", f"{group}stream", "group"
        yield "GEOSEARCH", f"{group}places", "FROMLONLAT", 13.5, 52.5, "BYBOX", 50, 50, "km", "ASC", "WITHDIST", "WITHCOORD"
        yield "FT.SUGGET", f"{group}suggestions", "r", "WITHSCORES"
        yield "TS.RANGE", f"{group}series", "-", "+"
        yield "TS.RANGE", f"{group}series", "-", "+", "AGGREGATION", "avg,std.s,twa", 25
        for quantisation in ["NOQUANT", "Q8"]:
            yield "VSIM", f"{group}vectors:{quantisation}", "FP32", vector(rng), "WITHSCORES", "TRUTH"
        yield "VCARD", f"{group}vectors:BIN"
    yield "FT.SEARCH", "documents", "shoe -café", "SORTBY", "price", "RETURN", 1, "text"
    nearest = "*=>[KNN 5 @v $query EF_RUNTIME 2000 AS distance]"
    yield "FT.SEARCH", "documents", nearest, "PARAMS", 2, "query", vector(rng), "SORTBY", "distance", "RETURN", 1, "distance", "DIALECT", 2
