"""Django's cache on django-redis: single keys, many keys at once, counters, locks and patterns. No key has a hash tag.

set_many and delete_pattern are transactions, which database 0 refuses across slots. So only a pinned database gets those calls.
"""

import sys
from collections.abc import Mapping

from django.conf import settings
from django.core.cache import cache

# Enough that every range of slots that moves has some of them.
LASTING = [f"lasting:{index}" for index in range(200)]
# How many keys a round replaces, and how many it creates and deletes.
BATCH = 40
URL = sys.argv[2]
IS_PINNED = not URL.endswith("/0")


def store(values: Mapping[str, object]) -> None:
    if IS_PINNED:
        cache.set_many(values)
    else:
        for key, value in values.items():
            cache.set(key, value)


def delete_matching(pattern: str) -> int:
    if IS_PINNED:
        return cache.delete_pattern(pattern, itersize=500)
    return cache.delete_many(list(cache.iter_keys(pattern, itersize=500)))


def check_lasting_keys(number: int, values: dict[str, str]) -> None:
    """Replaces some of the keys that last throughout, and compares all of them with `values`."""
    replaced = {key: f"{key} of round {number}" for key in LASTING[number % (len(LASTING) // BATCH) :: len(LASTING) // BATCH]}
    store(replaced)
    values.update(replaced)
    assert cache.get_many([*LASTING, "absent"]) == values
    assert set(cache.iter_keys("lasting:*", itersize=500)) == set(values)


def check_single_keys(number: int) -> None:
    key = f"single:{number}"
    assert cache.add(key, {"round": number}, timeout=600) and not cache.add(key, "other")
    assert cache.get_or_set(key, "other") == {"round": number}
    assert 0 < cache.ttl(key) <= 600
    with cache.lock(f"lock:{number}", timeout=600):
        assert cache.incr("rounds", ignore_key_check=True) == number
    assert cache.delete(key) and not cache.has_key(key)


def check_deletions(number: int) -> None:
    keys = [f"brief:{number}:{index}" for index in range(BATCH)]
    store(dict.fromkeys(keys, number))
    assert cache.delete_many(keys[:10]) == 10
    assert cache.get_many(keys) == dict.fromkeys(keys[10:], number)
    # SCAN may return a key twice, and delete_pattern then counts it twice.
    assert delete_matching("brief:*") >= BATCH - 10
    assert cache.get_many(keys) == {}


def main() -> None:
    backend = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": URL, "KEY_PREFIX": "django", "TIMEOUT": None}
    settings.configure(CACHES={"default": backend | {"OPTIONS": {"SOCKET_TIMEOUT": 120, "SOCKET_CONNECT_TIMEOUT": 120}}})
    values = {key: key for key in LASTING}
    store(values)
    for number, line in enumerate(sys.stdin, 1):
        check_lasting_keys(number, values)
        check_single_keys(number)
        check_deletions(number)
        if line == "alone\n":
            # This is FLUSHDB.
            cache.clear()
            assert cache.get_many(LASTING) == {}
        print("done", flush=True)


if __name__ == "__main__":
    main()
