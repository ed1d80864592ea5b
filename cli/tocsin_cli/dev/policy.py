"""Operator's policy of a dev server, which allows what its options ask for."""

from __future__ import annotations

import json
import os
import pwd
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from tempfile import NamedTemporaryFile

from tocsin.config.settings import load


@contextmanager
def permissions(commands: bool, namespaces: Sequence[str]) -> Iterator[dict[str, str]]:
    """Provide the setting for a policy file: the user's own policy, with these permissions added.

    `commands`: run them as the current user, in the pools of TOCSIN_POOLS. `namespaces`: of Kubernetes Jobs.
    """
    if not commands and not namespaces:
        yield {}
        return
    settings = load(database_url="postgresql://localhost/dev", broker_url="redis://localhost")
    policy = settings.policy.model_dump(mode="json", by_alias=True, exclude_unset=True)
    user = pwd.getpwuid(os.geteuid()).pw_name
    grants: dict[str, list[dict[str, object]]] = {
        "commands": [{"pool": pool, "users": [user]} for pool in settings.pool_names if commands],
        "kubernetes": [{"namespace": namespace} for namespace in namespaces],
    }
    for section, entries in grants.items():
        for entry in entries:
            teams = policy.setdefault(section, {}).setdefault("teams", {})
            teams.setdefault(settings.namespace, []).append(entry | {"trusted": True})
    with NamedTemporaryFile("w", prefix="tocsin-policy-", suffix=".json") as file:
        json.dump(policy, file)
        file.flush()
        yield {"TOCSIN_POLICY_FILE": file.name}
