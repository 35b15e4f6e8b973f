"""Client-side caching in redis-py: reads come from the cache, and a write by another client always ends that.

Entries have no time to live, so one lost invalidation would leave a value stale for ever. Each round ends with every key cached.
"""

import sys
import time

from redis import Redis, RedisCluster
from redis.cache import CacheConfig

KEYS = [f"cache:{index}" for index in range(8)]


def connect(**options: object) -> Redis | RedisCluster:
    kind = RedisCluster if sys.argv[1] == "cluster" else Redis
    return kind(host="127.0.0.1", port=int(sys.argv[2]), protocol=3, socket_timeout=60, **options)


def reads_served(client: Redis | RedisCluster) -> int:
    """How many STRLEN commands the servers have run. No other application sends one."""
    nodes = [client.get_redis_connection(node) for node in client.get_primaries()] if isinstance(client, RedisCluster) else [client]
    return sum(node.info("commandstats").get("cmdstat_strlen", {"calls": 0})["calls"] for node in nodes)


def main() -> None:
    writer, reader = connect(), connect(cache_config=CacheConfig())
    for number, line in enumerate(sys.stdin, 1):
        value = b"x" * number
        for key in KEYS:
            writer.set(key, value)
            # The invalidation travels on another connection than the writer's reply, so it may arrive a moment later.
            since = time.monotonic()
            while (seen := reader.get(key)) != value or reader.strlen(key) != number:
                assert seen in (value, value[1:]), f"{key} is {seen!r} in round {number}"
                assert time.monotonic() - since < 30, f"{key} stays stale in round {number}"
                time.sleep(0.005)
        if line.strip() == "calm":
            assert_cached(reader, writer, number)
        assert all(reader.get(key) == value for key in KEYS), "a read went back to an older value"
        print("done", flush=True)


def assert_cached(reader: Redis | RedisCluster, writer: Redis | RedisCluster, length: int) -> None:
    """Repeats the reads until none reaches a server. A reconnection or a late invalidation may empty the cache once more."""
    for _ in range(100):
        before = reads_served(writer)
        assert all(reader.strlen(key) == length for key in KEYS), "a cached length is stale"
        if reads_served(writer) == before:
            return
    raise AssertionError("reads are not served from the cache")


if __name__ == "__main__":
    main()
