"""Runs HAProxy with the packaged configuration, in which only the addresses are replaced."""

import contextlib
import os
import pathlib
import re
import shutil
from collections.abc import Iterator

from launcher.harness import TOP
from launcher.servers import Servers, Trouble, free_base

CONFIGURATION = TOP / "packaging/haproxy/haproxy.cfg"
READY_LIMIT_S = 30


def binary() -> str:
    found = shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin")
    if found is None:
        raise Trouble("haproxy is missing")
    return found


def configuration(port: int, nodes: list[tuple[int, int]]) -> str:
    """Returns the packaged file with loopback addresses. `nodes` has the client port and the metrics port of each node."""
    text, binds = re.subn(r"(?m)^( +bind) \S+$", rf"\1 127.0.0.1:{port}", CONFIGURATION.read_text())
    lines = re.findall(r"(?m)^ +server .*$", text)
    addresses = [re.fullmatch(r"( +server \S+) \S+ check port \d+", line) for line in lines]
    if binds != 1 or len(lines) != len(nodes) or None in addresses:
        raise Trouble(f"{CONFIGURATION} must have one `bind ADDRESS` and {len(nodes)} `server NAME ADDRESS check port PORT`")
    for found, (client, metrics) in zip(filter(None, addresses), nodes, strict=True):
        text = text.replace(found[0], f"{found[1]} 127.0.0.1:{client} check port {metrics}")
    return text


@contextlib.contextmanager
def running(nodes: list[tuple[int, int]], out: pathlib.Path) -> Iterator[int]:
    """Yields HAProxy's port once all nodes but one are marked down. Until its first check, a node counts as up."""
    port, file, proxy = free_base(), out / "haproxy.cfg", Servers(out)
    file.write_text(configuration(port, nodes))
    proxy.spawn("haproxy-server", binary(), "-db", "-f", file)
    try:
        proxy.wait_for("HAProxy finds the primary", READY_LIMIT_S, lambda: proxy.log("haproxy-server").count(" is DOWN") >= len(nodes) - 1)
        yield port
    finally:
        proxy.stop()
