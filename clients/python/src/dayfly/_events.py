"""An incremental parser for server-sent events.

It splits bytes rather than text, because `str.splitlines` also splits at U+2028 inside a value.
"""


class EventParser:
    def __init__(self) -> None:
        self._line = bytearray()
        self._after_cr = False
        self._data: list[bytes] = []
        self._id = b""

    def feed(self, chunk: bytes) -> list[tuple[bytes, bytes]]:
        """Returns the id and data of each event that this chunk completes."""
        events = []
        for part in chunk.splitlines(keepends=True):
            completes_crlf = self._after_cr and part == b"\n"
            self._after_cr = part.endswith(b"\r")
            self._line += part.rstrip(b"\r\n")
            if completes_crlf or not part.endswith((b"\r", b"\n")):
                continue
            name, _, value = bytes(self._line).partition(b":")
            if name == b"data":
                self._data.append(value.removeprefix(b" "))
            elif name == b"id":
                self._id = value.removeprefix(b" ")
            elif not self._line and self._data:
                events.append((self._id, b"\n".join(self._data)))
                self._data = []
            self._line.clear()
        return events
