"""Just enough RESP2 to ask servers without any of the clients under test, and a reader of all keys of a cluster."""

import socket
from collections.abc import Callable, Iterable
from typing import Any

# A question to a server on this machine takes no longer, or the server does not answer.
ASK_LIMIT_S = 2.0
# How many keys one reader asks for at a time.
PIPELINE = 500


class Failure(Exception):
    """An error reply."""


class Connection:
    def __init__(self, port: int, limit_s: float = ASK_LIMIT_S, host: str = "127.0.0.1") -> None:
        self.socket = socket.create_connection((host, port), limit_s)
        self.file = self.socket.makefile("rb")

    def __enter__(self) -> Connection:
        return self

    def __exit__(self, *_: object) -> None:
        self.file.close()
        self.socket.close()

    def send(self, *words: object) -> None:
        parts = [word if isinstance(word, bytes) else str(word).encode() for word in words]
        body = b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)
        self.socket.sendall(b"*%d\r\n%s" % (len(parts), body))

    def receive(self) -> Any:
        line = self.file.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the server hung up")
        kind, rest = line[:1], line[1:-2]
        if kind == b"-":
            raise Failure(rest.decode())
        if kind == b"+":
            return rest.decode()
        if kind == b":":
            return int(rest)
        if kind == b"$":
            return None if rest == b"-1" else self.file.read(int(rest) + 2)[:-2]
        if kind == b"*":
            return [self.receive() for _ in range(int(rest))]
        raise ConnectionError(f"no RESP: {line!r}")

    def ask(self, *words: object) -> Any:
        self.send(*words)
        return self.receive()


def ask(port: int, *words: object, host: str = "127.0.0.1", limit_s: float = ASK_LIMIT_S) -> Any:
    """One question over a connection of its own."""
    with Connection(port, limit_s, host) as connection:
        return connection.ask(*words)


def fields(port: int, *words: str) -> dict[str, str]:
    """A reply of `field:value` lines (INFO, CLUSTER INFO)."""
    lines = ask(port, *words).decode().split("\r\n")
    return dict(line.split(":", 1) for line in lines if ":" in line)


def holds(condition: Callable[..., object], *arguments: object) -> bool:
    """Evaluates a condition that asks servers. It is false if a server does not answer, or answers with an error."""
    try:
        return bool(condition(*arguments))
    except (OSError, Failure):
        return False


def slot_of(key: str) -> int:
    """CRC16 (XMODEM) of the key; ours have no hash tag."""
    crc = 0
    for byte in key.encode():
        crc ^= byte << 8
        for _ in range(8):
            crc = (crc << 1) ^ 0x1021 if crc & 0x8000 else crc << 1
    return crc & 0x3FFF


def read_all(port: int, keys: Iterable[str], host_of: Callable[[int], str]) -> dict[str, str | None]:
    """The value of each key, text or None, from the primaries that CLUSTER SLOTS of this server names."""
    owner: dict[int, int] = {}
    for first, last, primary, *_ in ask(port, "CLUSTER", "SLOTS", host=host_of(port)):
        owner.update(dict.fromkeys(range(first, last + 1), primary[1]))
    by_port: dict[int, list[str]] = {}
    for key in keys:
        by_port.setdefault(owner[slot_of(key)], []).append(key)
    values = {}
    for at, mine in by_port.items():
        with Connection(at, host=host_of(at)) as connection:
            for start in range(0, len(mine), PIPELINE):
                some = mine[start : start + PIPELINE]
                for key in some:
                    connection.send("GET", key)
                for key in some:
                    value = connection.receive()
                    values[key] = None if value is None else value.decode()
    return values
