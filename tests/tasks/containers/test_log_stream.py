"""Parsing of the engine's log frames in any chunking."""

from __future__ import annotations

import random

from tocsin_tasks.containers.log_stream import LINE_BYTES, Frames

TIME = b"2026-03-01T12:00:00.123456789Z"


def frame(stream: int, text: bytes) -> bytes:
    whole = TIME + b" " + text
    return bytes([stream, 0, 0, 0]) + len(whole).to_bytes(4, "big") + whole


def taken(data: bytes, seed: int) -> list[tuple[str, str, bytes]]:
    lines: list[tuple[str, str, bytes]] = []
    frames = Frames(lambda *line: lines.append(line))
    assert frames.head(200, {})
    draw, at = random.Random(seed), 0
    while at < len(data):
        size = draw.choice([1, 3, 9, 100, 70_000])
        frames.body(data[at : at + size])
        at += size
    frames.end()
    return lines


def test_lines_are_put_together() -> None:
    data = (
        frame(1, b"one\n") + frame(2, b"wrong\r\n") + frame(1, b"half ") + frame(2, b"x\n") + frame(1, b"whole\n")
        + frame(1, b"\n") + frame(1, b"y" * 80_000 + b"\n") + frame(1, b"no end")
    )  # fmt: skip
    for seed in range(20):
        lines = taken(data, seed)
        assert [(stream, text) for _, stream, text in lines] == [
            ("stdout", b"one"),
            ("stderr", b"wrong"),
            ("stderr", b"x"),
            ("stdout", b"half whole"),
            ("stdout", b""),
            ("stdout", b"y" * LINE_BYTES),
            ("stdout", b"no end"),
        ]
        assert {time for time, _, _ in lines} == {TIME.decode()}


def test_error_frame_is_not_read_as_log() -> None:
    assert not Frames(lambda *_: None).head(404, {})


def test_error_of_the_engine_is_not_a_line_of_the_container() -> None:
    lines, error = [], b"Error grabbing logs: unexpected EOF\n"
    Frames(lambda *line: lines.append(line)).body(b"\3\0\0\0" + len(error).to_bytes(4, "big") + error)
    assert lines == []
