"""Writes with redis-py's ordinary client at its default settings. It knows one address and nothing of Sentinel."""

import redis
import writes

[(host, port)] = writes.addresses()
writes.run(redis.__version__, redis.Redis(host, port).set)
