"""Writes to a cluster until standard input ends, and then reads back every key that was ever acknowledged.

    writers.py SERVICE LEDGER [CA-FILE]

With CAPSTAN_PLAIN=true, SERVICE leads to Sentinel ports, which name the primary.
The password is in CAPSTAN_REQUIREPASS. The file LEDGER keeps the acknowledged keys between runs. The first line of output says that
all writers have succeeded, and the second is the result in JSON. A writer follows MOVED, and never repeats a write.
"""

import collections
import itertools
import json
import os
import pathlib
import random
import socket
import ssl
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

PORT, SENTINEL_PORT = 6379, 26379
# One writer for each. Their slots lie about 1,365 apart, so every shard has a writer, and every change of shape moves some.
TAGS = ["t3", "t464", "t608", "t332", "t742", "t454", "t404", "t699", "t362", "t219", "t352", "t722"]
WRITE_INTERVAL_SECONDS = 0.1
REPLY_TIMEOUT_SECONDS = 2
RECOVERY_SECONDS = 90


class Refused(Exception):
    """An error reply."""


class Connection:
    def __init__(self, host: str, address: str, port: int, tls: ssl.SSLContext | None) -> None:
        plain = socket.create_connection((address, port), REPLY_TIMEOUT_SECONDS)
        self.stream = (tls.wrap_socket(plain, server_hostname=host) if tls else plain).makefile("rwb")
        self.ask("AUTH", os.environ["CAPSTAN_REQUIREPASS"])

    def ask(self, *words: str) -> Any:
        self.stream.write((f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)).encode())
        self.stream.flush()
        return self.read_reply()

    def read_reply(self) -> Any:
        line = self.stream.readline().decode()
        if not line.endswith("\r\n"):
            raise ConnectionResetError
        kind, rest = line[0], line[1:-2]
        if kind == "-":
            raise Refused(rest)
        if kind == "*":
            return [self.read_reply() for _ in range(int(rest))]
        if kind == "$":
            return None if rest == "-1" else self.stream.read(int(rest) + 2)[:-2].decode()
        return rest


class Writer(threading.Thread):
    """Writes keys of one slot."""

    def __init__(self, tag: str, service: str, tls: ssl.SSLContext | None) -> None:
        super().__init__(daemon=True)
        self.prefix, self.service, self.tls = f"{{{tag}}}", service, tls
        self.connection: Connection | None = None
        self.keys: list[str] = []
        self.errors: collections.Counter[str] = collections.Counter()
        self.last_success, self.longest_silence, self.is_stopped = 0.0, 0.0, False

    def connect(self, host: str, port: int = PORT) -> Connection:
        return Connection(host, random.choice(socket.gethostbyname_ex(host)[2]), port, self.tls)

    def first_host(self) -> str:
        if os.environ.get("CAPSTAN_PLAIN") != "true":
            return self.service
        return str(self.connect(self.service, SENTINEL_PORT).ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[0])

    def ask(self, *words: str) -> Any:
        try:
            for _ in range(5):
                self.connection = self.connection or self.connect(self.first_host())
                try:
                    return self.connection.ask(*words)
                except Refused as error:
                    if not str(error).startswith("MOVED "):
                        raise
                    self.connection = self.connect(str(error).split()[2].rpartition(":")[0])
            raise Refused("MOVED too often")
        except (Refused, OSError):
            self.connection = None
            raise

    def run(self) -> None:
        while not self.is_stopped:
            key = f"{self.prefix}{time.time_ns():x}"
            try:
                self.ask("SET", key, key)
            except (Refused, OSError) as error:
                self.errors[str(error).split()[0] if isinstance(error, Refused) else type(error).__name__] += 1
            else:
                now = time.monotonic()
                self.longest_silence = max(self.longest_silence, now - (self.last_success or now))
                self.last_success = now
                self.keys.append(key)
            time.sleep(WRITE_INTERVAL_SECONDS)

    def missing(self, ledger: list[str]) -> list[str]:
        own = [key for key in ledger if key.startswith(self.prefix)]
        batches = (own[start : start + 1000] for start in range(0, len(own), 1000))
        values = itertools.chain.from_iterable(self.read(batch) for batch in batches)
        return [key for key, value in zip(own, values, strict=True) if key != value]

    def read(self, keys: list[str]) -> Any:
        deadline = time.monotonic() + RECOVERY_SECONDS
        while True:
            try:
                return self.ask("MGET", *keys)
            except (Refused, OSError):
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.2)


def await_success(writers: list[Writer], describe: Callable[[], object]) -> None:
    """Waits until every writer has had another write acknowledged."""
    begin = time.monotonic()
    while any(writer.last_success < begin for writer in writers):
        if time.monotonic() > begin + RECOVERY_SECONDS:
            sys.exit(f"some writers still fail after {RECOVERY_SECONDS} s: {describe()}")
        time.sleep(0.1)


def main(service: str, ledger_path: str, ca_file: str = "") -> None:
    tls = ssl.create_default_context(cafile=ca_file) if ca_file else None
    writers = [Writer(tag, service, tls) for tag in TAGS]

    def errors() -> collections.Counter[str]:
        return sum((writer.errors.copy() for writer in writers), collections.Counter())

    for writer in writers:
        writer.start()
    await_success(writers, errors)
    for writer in writers:
        writer.errors.clear()
    print("writing", flush=True)
    sys.stdin.read()
    await_success(writers, errors)
    for writer in writers:
        writer.is_stopped = True
    for writer in writers:
        writer.join()
    with open(ledger_path, "a") as file:
        file.writelines(f"{key}\n" for writer in writers for key in writer.keys)
    ledger = pathlib.Path(ledger_path).read_text().split()
    lost = [key for writer in writers for key in writer.missing(ledger)]
    silence = round(max(writer.longest_silence for writer in writers), 1)
    print(json.dumps({"read": len(ledger), "lost": len(lost), "errors": errors(), "silence": silence}))


if __name__ == "__main__":
    main(*sys.argv[1:])
