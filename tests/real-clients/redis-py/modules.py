"""redis-py's JSON and filter commands through RedisCluster. ../rolling/module_loads.py describes the program."""

import pathlib
import select
import sys

import redis

KEYS = 16
PAUSE_S = 0.2


def run_round(client: redis.RedisCluster, number: int) -> None:
    numbers = list(range(number + 1))
    for index in range(KEYS):
        document, bloom, cuckoo = (f"redis-py:{kind}:{index}" for kind in ("document", "bloom", "cuckoo"))
        if number == 0:
            client.json().set(document, "$", {"rounds": []})
        client.json().arrappend(document, "$.rounds", number)
        client.bf().add(bloom, number)
        client.cf().add(cuckoo, number)
        found = [client.json().get(document), client.bf().mexists(bloom, *numbers), client.cf().mexists(cuckoo, *numbers)]
        if found != [{"rounds": numbers}, [1] * len(numbers), [1] * len(numbers)]:
            sys.exit(f"round {number}: {document} and its filters have {found}")


def main() -> None:
    address, record = sys.argv[1:]
    client = redis.RedisCluster.from_url(f"redis://{address}")
    run_round(client, 0)
    print(f"ready {redis.__version__}", flush=True)
    rounds, is_last = 1, False
    while not is_last:
        is_last = bool(select.select([sys.stdin], [], [], PAUSE_S)[0])
        run_round(client, rounds)
        rounds += 1
    pathlib.Path(record).write_text(str(rounds))


main()
