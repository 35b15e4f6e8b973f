"""Tests the health checks of the packaged HAProxy configuration against a mock node."""

import contextlib
import http.server
import pathlib
import queue
import socket
import tempfile
import threading
import unittest

import proxy
from launcher import servers

LIMIT_S = 20


class MockPrimary(http.server.ThreadingHTTPServer):
    """A metrics port that passes every check, unless `script` has another status for it. Status None never answers."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Check)
        self.script: queue.SimpleQueue[int | None] = queue.SimpleQueue()

    def play(self, *statuses: int | None) -> None:
        for status in statuses:
            self.script.put(status)
        servers.wait_for("HAProxy makes its checks", LIMIT_S, self.script.empty)


class Check(http.server.BaseHTTPRequestHandler):
    server: MockPrimary

    def do_GET(self) -> None:
        status = 200 if self.server.script.empty() else self.server.script.get()
        with contextlib.suppress(ConnectionError):
            if status is None:
                self.rfile.read()
            else:
                self.send_response_only(status if self.path == "/primary" else 404)
                self.end_headers()


class HealthChecks(unittest.TestCase):
    def test_session_survives_one_slow_check_and_closes_when_the_node_is_down(self) -> None:
        with contextlib.ExitStack() as stack:
            metrics = stack.enter_context(MockPrimary())
            threading.Thread(target=metrics.serve_forever, args=[0.05], daemon=True).start()
            stack.callback(metrics.shutdown)
            node = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            node.settimeout(LIMIT_S)
            # Bound but not listening, so it refuses connections.
            absent = stack.enter_context(socket.socket())
            absent.bind(("127.0.0.1", 0))
            nodes = [(node.getsockname()[1], metrics.server_port), *[(absent.getsockname()[1],) * 2] * 2]
            folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
            port = stack.enter_context(proxy.running(nodes, folder))
            client = stack.enter_context(socket.create_connection(("127.0.0.1", port), LIMIT_S))
            session = stack.enter_context(node.accept()[0])

            metrics.play(200, None, 200)
            session.sendall(b"+")
            self.assertEqual(client.recv(1), b"+")

            metrics.play(503, 503, 503)
            with contextlib.suppress(ConnectionResetError):
                self.assertEqual(client.recv(1), b"")
