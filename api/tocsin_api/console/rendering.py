"""Templates and HTTP headers of all pages.

To prevent injection, Jinja2 escapes all user text, and the content security policy forbids inline scripts and styles.
Characters that reorder text, such as U+202E, are shown as their code point.
"""

from __future__ import annotations

import re
from functools import cache
from importlib import resources
from typing import Any

from jinja2 import Environment, PackageLoader, StrictUndefined
from markupsafe import Markup, escape

from tocsin import __version__
from tocsin_api.console import formats, labels

_COLOURS = re.compile("\x1b\\[[0-9;]*m")  # terminal colours in logs
# Control characters except tab and line feed, and invisible characters, including those that change text direction.
_INVISIBLE = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u200b-\u200f\u2028-\u202e\u2060-\u2069\ufeff]")
_CODE = re.compile("`([^`]+)`")


def visible(text: object) -> Markup:
    """Escape user text, and replace invisible characters with their code point, such as `U+202E`."""
    plain = _COLOURS.sub("", str(text)).replace("\r\n", "\n")
    if not _INVISIBLE.search(plain):
        return escape(plain)
    return Markup(
        _INVISIBLE.sub(lambda match: f'<span class="code">U+{ord(match[0]):04X}</span>', str(escape(plain)))
    )


def prose(text: str) -> Markup:
    """Return a text of tocsin as a sentence, with its code in backticks as HTML."""
    return Markup(_CODE.sub(r"<code>\1</code>", str(visible(text[:1].upper() + text[1:]))))


@cache
def environment() -> Environment:
    """Return the Jinja2 environment. Undefined variables in templates raise an error."""
    templates = Environment(
        loader=PackageLoader("tocsin_api.console"),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        auto_reload=False,
    )
    templates.filters |= {
        "visible": visible,
        "prose": prose,
        "span": formats.span,
        "number": formats.number,
        "size": formats.size,
        "reason": labels.reason,
        "operation": labels.operation,
        "indented": formats.indented,
        "pretty": formats.pretty,
    }
    templates.globals |= {
        "plural": formats.plural,
        "short": formats.short,
        "statuses": labels.STATUSES,
        "version": __version__,
    }
    return templates


def render(template: str, **values: Any) -> str:
    """Render a template to HTML."""
    return str(environment().get_template(template).render(**values))


@cache
def static_file(name: str) -> bytes:
    """Return a static file. `console.css` is followed by the styles of single pages, to save requests."""
    folder = resources.files("tocsin_api.console").joinpath("static")
    names = [name]
    if name == "console.css":
        names += sorted({file.name for file in folder.iterdir() if file.name.endswith(".css")} - {name})
    return b"".join(folder.joinpath(part).read_bytes() for part in names)


def headers(frames: str) -> dict[str, str]:
    """Return the HTTP headers of all pages. `frames`: origins that may embed the pages."""
    policy = {
        "default-src": "'none'",
        **dict.fromkeys(("script-src", "style-src", "img-src", "connect-src", "form-action"), "'self'"),
        "base-uri": "'none'",
        "frame-ancestors": frames or "'none'",
    }
    return {
        "content-security-policy": "; ".join(f"{name} {value}" for name, value in policy.items()),
        "referrer-policy": "same-origin",
        "x-content-type-options": "nosniff",
        "cache-control": "no-store",
    }
