"""A TCP proxy between a node and the broker, which a test can stall or cut."""

import socket
import threading
from contextlib import suppress
from urllib.parse import urlsplit


class Link:
    def __init__(self, broker: str) -> None:
        parts = urlsplit(broker)
        self._target = (parts.hostname, parts.port)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._sockets: list[socket.socket] = []
        self._is_cut = False
        self._flowing = threading.Event()
        self._flowing.set()
        self.url = broker.replace(f"{parts.hostname}:{parts.port}", f"127.0.0.1:{self._listener.getsockname()[1]}")
        self._acceptor = threading.Thread(target=self._accept)
        self._acceptor.start()

    def stall(self) -> None:
        """Holds all bytes back and keeps the connections open, so neither side notices."""
        self._flowing.clear()

    def cut(self) -> None:
        """Breaks all connections, and each new one."""
        self._is_cut = True
        for connection in self._sockets:
            _shut_down(connection)

    def restore(self) -> None:
        self._is_cut = False
        self._flowing.set()

    def close(self) -> None:
        _shut_down(self._listener)
        self._acceptor.join()
        self._flowing.set()
        self.cut()
        for connection in [self._listener, *self._sockets]:
            connection.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                node, _ = self._listener.accept()
                if self._is_cut:
                    node.close()
                    continue
                broker = socket.create_connection(self._target)
                self._sockets += [node, broker]
                for ends in ((node, broker), (broker, node)):
                    threading.Thread(target=self._forward, args=ends, daemon=True).start()

    def _forward(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while chunk := source.recv(65536):
                self._flowing.wait()
                sink.sendall(chunk)
        _shut_down(sink)


def _shut_down(connection: socket.socket) -> None:
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
