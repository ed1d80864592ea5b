"""Response recorder for the connection tests."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(slots=True)
class Heard:
    """An `Answer` that keeps everything; `wants`: whether it asks for the body."""

    wants: bool = True
    status: int = 0
    headers: dict[bytes, bytes] = field(default_factory=dict)
    content: bytes = b""

    def head(self, status: int, headers: dict[bytes, bytes]) -> bool:
        self.status, self.headers = status, headers
        return self.wants

    def body(self, chunk: bytes) -> None:
        self.content += chunk
