"""Operator's policy of `tocsin dev --commands`."""

from __future__ import annotations

import json
import os
import pwd
from collections.abc import Iterator
from contextlib import contextmanager
from tempfile import NamedTemporaryFile

from tocsin.config.settings import load


@contextmanager
def allowing_commands() -> Iterator[dict[str, str]]:
    """Provide the setting for the user's own policy, extended by commands as the current user in TOCSIN_POOLS."""
    settings = load(database_url="postgresql://localhost/dev", broker_url="redis://localhost")
    policy = settings.policy.model_dump(mode="json", by_alias=True, exclude_unset=True)
    user = pwd.getpwuid(os.geteuid()).pw_name
    grants = policy.setdefault("commands", {}).setdefault("teams", {}).setdefault(settings.namespace, [])
    grants += [{"pool": pool, "users": [user], "trusted": True} for pool in settings.pool_names]
    with NamedTemporaryFile("w", prefix="tocsin-policy-", suffix=".json") as file:
        json.dump(policy, file)
        file.flush()
        yield {"TOCSIN_POLICY_FILE": file.name}
