"""Masking: no value gets through, however it is written and wherever the chunks are cut."""

from __future__ import annotations

import base64
import html
import itertools
import json
from urllib.parse import quote, quote_plus

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tocsin.security.masking import Mask
from tocsin.store.runs.output import HeadTail

VALUE = 'k9&"x/+%7Qz<w>T$2'
PEM = "-----BEGIN KEY-----\nMIIBVgIBADANBgkqhkiG\nAbCdEfGhIjKlMnOpQrSt\n-----END KEY-----\n"
WRITTEN = {
    "plain": VALUE,
    "json": json.dumps({"k": VALUE}),
    "php": json.dumps(VALUE).replace("/", "\\/"),
    "go": json.dumps(VALUE).replace("&", "\\u0026").replace("<", "\\u003c").replace(">", "\\u003e"),
    "html": html.escape(VALUE),
    "python": repr(VALUE),
    "url": quote(VALUE, safe=""),
    "path": quote(VALUE),
    "form": quote_plus(VALUE),
    "hex": VALUE.encode().hex(),
    **{
        f"base64-{n}": base64.b64encode(b"u" * n + b":" + VALUE.encode() + b"!" * n).decode()
        for n in range(4)
    },
    "base64-url": base64.urlsafe_b64encode(VALUE.encode()).decode(),
}


@pytest.mark.parametrize("way", WRITTEN)
def test_value_is_found_however_it_is_written(way: str) -> None:
    masked = Mask([VALUE]).text(f"before {WRITTEN[way]} after")
    assert masked.startswith("before ")
    assert masked.endswith(" after")
    assert "***" in masked
    core = {"hex": "7151", "base64-url": "eC8rJTdRejx3PlQk"}.get(way, "7Qz")
    assert core not in masked


def test_lines_of_a_value_are_found_by_themselves() -> None:
    masked = Mask([PEM]).text("line 2 is MIIBVgIBADANBgkqhkiG, fenced by -----BEGIN KEY----- and so on")
    assert masked == "line 2 is ***, fenced by -----BEGIN KEY----- and so on"


def test_beginning_of_a_value_at_a_cut_end_is_masked() -> None:
    assert Mask([VALUE]).text('so k9&"x/') == "so ***"
    assert Mask(["abcdabcdabcd"]).text("x abcdabcdabcd") == "x ***"


VALUES = st.lists(st.text("abc", min_size=8, max_size=14), min_size=1, max_size=3)


@pytest.mark.slow
@given(values=VALUES, parts=st.lists(st.text("abc .", max_size=9), max_size=12), data=st.data())
def test_chunks_make_no_difference(values: list[str], parts: list[str], data: st.DataObject) -> None:
    """Values of few letters overlap themselves and each other; the text is made of them and of what lies between."""
    text = "".join(part + data.draw(st.sampled_from([*values, ""])) for part in parts).encode()
    cuts = sorted(data.draw(st.lists(st.integers(0, len(text)), max_size=20)))
    mask = Mask(values)
    stream = mask.stream()
    bounds = [0, *cuts, len(text)]
    out = b"".join(stream.feed(text[a:b]) for a, b in itertools.pairwise(bounds)) + stream.end()
    assert out == mask.whole(text)
    assert not [value for value in values if value.encode() in out]


def test_long_streams_in_small_chunks_are_masked_as_they_come() -> None:
    value = "v" + "0123456789" * 3
    kept = HeadTail(200, Mask([value]))
    for _ in range(3000):
        for part in (b"some words ", value[:7].encode(), value[7:].encode(), b"\n"):
            kept.add(part)
    output = kept.output("text/plain")
    assert output is not None
    assert b"0123" not in output.content
    assert output.content.startswith(b"some words ***\n")
    assert output.size == 3000 * len("some words ***\n")
