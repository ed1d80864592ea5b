"""Digests of the modules with workflows or activities, as `module:digest`, to compare local code with a release."""

from __future__ import annotations

import hashlib
import inspect
import sys
from contextlib import suppress

from tocsin.model.release import BUILT_IN
from tocsin.workflows import definitions


def local_sources() -> list[str]:
    """Return the digests of this process, without modules whose source is unavailable."""
    modules = {
        getattr(definition.function, "__module__", "")
        for registry in (definitions.workflows, definitions.activities)
        for name, definition in registry.items()
        if not name.startswith(BUILT_IN)
    }
    sources = []
    for module in sorted(modules):
        with suppress(KeyError, OSError, TypeError):
            text = inspect.getsource(sys.modules[module])
            sources.append(f"{module}:{hashlib.sha256(text.encode()).hexdigest()[:16]}")
    return sources
