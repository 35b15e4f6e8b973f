"""A pytest plugin for redis-py's suite: selects the tests of Redis 8.12, and keeps them to the server under test."""

import socket
import tracemalloc
from typing import Any
from unittest import mock
from urllib.parse import urlparse

import pytest

# A node that runs already may announce an older version, at which the suite would skip the newest options.
REDIS_VERSION = "8.12.0"
# Two tests of JSON.CLEAR and JSON.TOGGLE ask for a module of version 99.99.99.
MODULE_VERSION = 999_999


def pytest_configure(config: pytest.Config) -> None:
    url = urlparse(config.getoption("--redis-url"))
    connect = socket.socket.connect

    # The suite erases data, and has default addresses of its own.
    def connect_to_the_server_only(self: socket.socket, address: Any) -> None:
        if tuple(address[:2]) != (url.hostname, url.port):
            raise ConnectionRefusedError(f"{address} is not the server under test")
        connect(self, address)

    mock.patch.object(socket.socket, "connect", connect_to_the_server_only).start()
    # The suite traces its allocations, which only makes it slower.
    mock.patch.object(tracemalloc, "start").start()


@pytest.hookimpl(tryfirst=True)
def pytest_collection(session: Any) -> None:
    """Overrides the versions that the suite has read from INFO. A module that INFO does not list stays missing."""
    server = session.config.REDIS_INFO
    server["version"] = REDIS_VERSION
    for module in server.get("modules", []):
        module["ver"] = MODULE_VERSION
