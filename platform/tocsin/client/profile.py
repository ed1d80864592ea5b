"""Profiles that `tocsin login` stores: servers and their tokens, in a file that only its owner can read.

A profile is a server with a name; one profile is the current one. TOCSIN_API_URL and TOCSIN_TOKEN have priority over
it, so that a script does not depend on the user's login. A profile that is selected by name (`--profile`,
TOCSIN_PROFILE) has priority over both. A token is only sent to the server that it belongs to.
"""

from __future__ import annotations

import json
import os
from dataclasses import asdict, dataclass, field
from pathlib import Path

from tocsin.config.variables import read_variable

FIRST = "default"


@dataclass(frozen=True, slots=True)
class Profile:
    """Server and its token."""

    server: str
    token: str


@dataclass(slots=True)
class Profiles:
    """All profiles, and the name of the current one."""

    current: str = FIRST
    known: dict[str, Profile] = field(default_factory=dict)


def place() -> Path:
    """Return the path of the file: in TOCSIN_CONFIG_HOME, otherwise in the desktop standard's directory."""
    home = read_variable("TOCSIN_CONFIG_HOME")
    base = os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config"
    return (Path(home) if home else Path(base) / "tocsin") / "profile.json"


def load_all() -> Profiles:
    """Return the stored profiles; none if the file is missing or invalid."""
    try:
        document = json.loads(place().read_text())
        if "server" in document:  # written by a release that supported only one profile
            return Profiles(FIRST, {FIRST: Profile(**document)})
        return Profiles(
            document["current"], {name: Profile(**fields) for name, fields in document["profiles"].items()}
        )
    except OSError, ValueError, TypeError, KeyError, AttributeError:
        return Profiles()


def load(name: str | None = None) -> Profile | None:
    """Return the profile of this name, otherwise that of TOCSIN_PROFILE, otherwise the current one.

    Raises ValueError for an unknown name.
    """
    profiles = load_all()
    requested = name or read_variable("TOCSIN_PROFILE")
    if requested and requested not in profiles.known:
        raise ValueError(
            f"profile {requested!r} does not exist: create it with `tocsin login --profile {requested}`"
        )
    return profiles.known.get(requested or profiles.current)


def save(profiles: Profiles) -> Path:
    """Store the profiles; return the path of the file."""
    file = place()
    file.parent.mkdir(parents=True, exist_ok=True)
    draft = file.with_suffix(".new")
    content = {
        "current": profiles.current,
        "profiles": {name: asdict(stored_profile) for name, stored_profile in profiles.known.items()},
    }
    with os.fdopen(os.open(draft, os.O_CREAT | os.O_WRONLY | os.O_TRUNC, 0o600), "w") as out:
        json.dump(content, out, indent=2)
    draft.replace(file)  # replaced atomically
    return file


def token_for(server: str, stored_profile: Profile | None, *, named: bool = False) -> str | None:
    """Return the token for this server; `named`: the profile was selected by name, so its token has priority."""
    if not named and (token := read_variable("TOCSIN_TOKEN")):
        return token.strip()
    return stored_profile.token if stored_profile is not None and stored_profile.server == server else None
