"""Watch over the source files of the workflows that the dev server executes."""

from __future__ import annotations

import inspect
import json
import os
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from importlib.machinery import PathFinder
from importlib.util import cache_from_source, find_spec
from pathlib import Path

from tocsin_cli.processes import Events, OutputLine, SourceChange

IMPORTED = "source_imported "  # prefix of the worker's line that names an edited file


def report_imported(line: bytes) -> None:
    """Print the first of the edited files in this line of JSON that is a module of this process."""
    edited = {os.path.realpath(path): path for path in json.loads(line)}
    for module in list(sys.modules.values()):
        # Static, because reading an attribute would load a lazy module.
        file = inspect.getattr_static(module, "__file__", None)
        if isinstance(file, str) and (path := edited.get(os.path.realpath(file))):
            os.write(1, os.fsencode(f"{IMPORTED}{path}\n"))
            return


def source_roots(modules: Iterable[str]) -> set[Path]:
    """Return the directories from which these modules are imported, without importing them."""
    roots = set()
    for name in filter(None, {module.strip().partition(".")[0] for module in modules}):
        if spec := PathFinder.find_spec(name, [os.getcwd(), *sys.path]) or find_spec(name):
            roots |= {
                Path(place).parent
                for place in spec.submodule_search_locations or [spec.origin or ""]
                if place
            }
    return roots


@contextmanager
def watching(roots: set[Path], events: Events) -> Iterator[None]:
    """Report each edit of Python files below these directories."""
    try:
        import watchfiles
    except ImportError:  # an upgrade without the extra
        events.put(OutputLine("dev", "WARNING edits are not reloaded: run `pip install watchfiles`"))
        yield
        return
    stopping, is_watching = threading.Event(), threading.Event()

    def watch() -> None:
        try:
            for changes in watchfiles.watch(
                *roots,
                watch_filter=watchfiles.PythonFilter(),
                stop_event=stopping,
                ignore_permission_denied=True,
                rust_timeout=100,
                yield_on_timeout=True,
            ):
                is_watching.set()
                paths = sorted({path for _, path in changes})
                # Python would use the old bytecode after an edit within the same second that keeps the size.
                for path in paths:
                    with suppress(OSError):
                        os.remove(cache_from_source(path))
                if paths:
                    events.put(SourceChange(tuple(paths)))
        except (OSError, RuntimeError) as error:
            events.put(
                OutputLine("dev", f"WARNING edits are not reloaded: {error}; set WATCHFILES_FORCE_POLLING=1")
            )
        finally:
            is_watching.set()

    thread = threading.Thread(target=watch, name="sources", daemon=True)
    thread.start()
    is_watching.wait()
    try:
        yield
    finally:
        stopping.set()
        thread.join()
