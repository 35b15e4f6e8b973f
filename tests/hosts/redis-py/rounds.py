"""Rounds of writes and of reads from replicas with redis-py; see ../clients.rs. The arguments are host names."""

import os
import sys
import time

from redis.cluster import ClusterNode, LoadBalancingStrategy, RedisCluster
from redis.exceptions import RedisClusterException, RedisError

KEYS = 30


def one_round(cluster: RedisCluster) -> str:
    for number in range(KEYS):
        cluster.set(f"redis-py:{number}", "written")
        value = cluster.get(f"key:{number}")
        if value != f"value:{number}":
            return f"wrong key:{number} is {value!r}"
    return "ok"


def main() -> None:
    cluster = RedisCluster(
        startup_nodes=[ClusterNode(host, 7000) for host in sys.argv[1:]],
        password=os.environ["REDISCLI_AUTH"],
        load_balancing_strategy=LoadBalancingStrategy.ROUND_ROBIN_REPLICAS,
        socket_timeout=1,
        socket_connect_timeout=1,
        decode_responses=True,
    )
    while True:
        try:
            print(one_round(cluster), flush=True)
        except (RedisError, RedisClusterException) as error:
            print(f"error {error!r}", flush=True)
        time.sleep(0.2)


main()
