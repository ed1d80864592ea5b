"""A headless Chromium."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest
from playwright.sync_api import Browser, sync_playwright

from tests.support.services import CHROMIUM

# Without these flags, Chromium contacts its own services at every start.
_QUIET = ("--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-first-run")


@contextmanager
def chromium() -> Iterator[Browser]:
    """Launch the browser. Until it is closed, Playwright's event loop makes `asyncio.run` fail in this thread."""
    path = CHROMIUM.program()
    with ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            for libraries in CHROMIUM.home.glob("root/usr/lib/*-linux-gnu"):
                patch.setenv("LD_LIBRARY_PATH", str(libraries))
            playwright = stack.enter_context(sync_playwright())
        yield stack.enter_context(playwright.chromium.launch(executable_path=path, args=_QUIET))
