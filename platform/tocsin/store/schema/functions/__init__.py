"""Database functions: one SQL file for each, which `tocsin db upgrade` installs after the migrations.

Processes of the previous release call the installed functions too, so a function keeps its arguments and its result.
A function that reads `runs` sets `force_custom_plan`, because a generic plan would lock every day.
The two horizons have no file: `live_runs` writes them at run time.
"""

from __future__ import annotations

from hashlib import sha256
from pathlib import Path
from typing import Any

from psycopg import Connection

DIRECTORY = Path(__file__).parent
# System catalogs. The comment of a function is the hash of the file that it was installed from.
_INSTALLED = """
SELECT proname, obj_description(oid, 'pg_proc') FROM pg_proc
WHERE pronamespace = (SELECT relnamespace FROM pg_class WHERE oid = 'runs'::regclass)
"""


def install(conn: Connection[Any], *names: str) -> list[str]:
    """Install these functions, or all, if their files have changed; return the names of the changed ones."""
    installed = dict(conn.execute(_INSTALLED).fetchall())
    changed = []
    for name in names or sorted(path.stem for path in DIRECTORY.glob("*.sql")):
        source = (DIRECTORY / f"{name}.sql").read_text()
        if installed.get(name) != (digest := sha256(source.encode()).hexdigest()):
            conn.execute(f"{source}COMMENT ON FUNCTION {name} IS '{digest}'")
            changed.append(name)
    return changed
