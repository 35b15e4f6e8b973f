"""redis-py over TLS. The script `run` describes the rounds."""

import sys

from redis.cluster import RedisCluster

KEYS = 200


def main() -> None:
    """Runs one round for each line of the standard input."""
    seed, certs, user, password = sys.argv[1:]
    host, port = seed.rsplit(":", 1)
    client = RedisCluster(
        host=host,
        port=int(port),
        username=user,
        password=password,
        ssl=True,
        ssl_ca_certs=f"{certs}/ca.crt",
        ssl_certfile=f"{certs}/client.crt",
        ssl_keyfile=f"{certs}/client.key",
    )
    for number, _ in enumerate(sys.stdin, start=1):
        for key in (f"tls:redis-py:{at}" for at in range(KEYS)):
            if number > 1 and client.get(key) != str(number - 1).encode():
                sys.exit(f"{key} has the wrong value")
            client.set(key, number)
        sys.stdout.write(f"round {number}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
