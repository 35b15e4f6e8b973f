"""Writes with redis-py's Sentinel client at its default settings."""

import redis
import writes

writes.run(redis.__version__, redis.Sentinel(writes.addresses()).master_for("mymaster").set)
