"""Digests of the modules that define workflows, as `module:digest`, to compare local code with a release."""

from __future__ import annotations

import hashlib
import inspect
import sys
from collections.abc import Collection
from contextlib import suppress

from tocsin.model.release import BUILT_IN
from tocsin.workflows import definitions


def local_sources() -> list[str]:
    """Return the digests of this process, without modules whose source is unavailable."""
    modules = {
        workflow.function.__module__
        for name, workflow in definitions.workflows.items()
        if not name.startswith(BUILT_IN)
    }
    sources = []
    for module in sorted(modules):
        with suppress(KeyError, OSError, TypeError):
            text = inspect.getsource(sys.modules[module])
            sources.append(f"{module}:{hashlib.sha256(text.encode()).hexdigest()[:16]}")
    return sources


def changed_modules(registered: Collection[str]) -> list[str]:
    """Return the local modules that a release has with another source."""
    unmatched = {source.partition(":")[0] for source in local_sources() if source not in registered}
    return sorted(unmatched & {source.partition(":")[0] for source in registered})
