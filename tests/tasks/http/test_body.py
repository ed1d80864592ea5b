"""Decompression, masking and limits of a response's body."""

from __future__ import annotations

import gzip
import random
import zlib

import pytest

from tocsin.security.masking import Mask
from tocsin.store.runs.output import HeadTail
from tocsin_tasks.http.body import Body

TEXT = b"refused: open-sesame."
ENCODED = [
    ("gzip", gzip.compress(TEXT)),
    ("X-Gzip", gzip.compress(TEXT[:12]) + gzip.compress(TEXT[12:])),
    ("deflate", zlib.compress(TEXT)),
    ("deflate", zlib.compress(TEXT, wbits=-15)),
    ("gzip", TEXT),
    ("utf-8", TEXT),
]


def received(encoding: str, data: bytes, step: int = 10**6, limit: int = len(TEXT)) -> Body:
    body = Body(HeadTail(100, Mask(["open-sesame"])), limit, is_evaluated=True)
    body.set_encoding(encoding)
    for at in range(0, len(data), step):
        body.add(data[at : at + step])
    return body


@pytest.mark.parametrize("step", [1, 7, 1000])
def test_output_is_masked_and_content_is_not(step: int) -> None:
    for encoding, data in ENCODED:
        body = received(encoding, data, step)
        assert (body.content(), body.output(None).content) == (TEXT, b"refused: ***.")


def test_incomplete_body_has_no_content() -> None:
    for encoding, data, fault in [
        ("", TEXT + b"x", "raise TOCSIN_RESPONSE_LIMIT"),
        ("gzip", gzip.compress(bytes(10**6)), "raise TOCSIN_RESPONSE_LIMIT"),
        ("gzip", gzip.compress(TEXT)[:-9], "ends within its gzip data"),
        ("gzip", b"\x1f\x8b" + TEXT, "is not valid gzip data"),
        ("br", TEXT, "unsupported encoding br"),
    ]:
        body = received(encoding, data)
        assert (body.content(), body.output(None).truncated) == (None, True)
        assert fault in body.fault
        assert body.size <= len(TEXT) + 1


def test_damaged_gzip_never_gives_other_content() -> None:
    draw = random.Random(1)
    for _ in range(300):
        data = bytearray(gzip.compress(TEXT))
        data[draw.randrange(2, len(data))] = draw.randrange(256)
        assert received("gzip", bytes(data), draw.randint(1, 50)).content() in (None, TEXT)
