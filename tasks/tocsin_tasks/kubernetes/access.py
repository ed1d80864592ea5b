"""Address and credentials of the API server, from the settings or the pod's service account."""

from __future__ import annotations

import os
import re
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tocsin.config.settings import Settings
from tocsin.errors import InvalidError, Problem
from tocsin.security.tls import verifying_context

SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")


class Access(NamedTuple):
    """Means to reach an API server. `token_file` and `own_namespace` may be empty."""

    url: str
    context: ssl.SSLContext
    token_file: str
    own_namespace: str


def read_access(settings: Settings) -> Access:
    """Return the access, after checking that its files can be read. Raises InvalidError."""
    url = settings.kubernetes_url
    own_namespace = settings.kubernetes_own_namespace
    token_file = settings.kubernetes_token_file
    ca_file = settings.kubernetes_ca_file
    with _setting(
        "TOCSIN_KUBERNETES_URL",
        "use in-cluster in a pod with a service account's token, and otherwise an http(s) URL",
    ):
        if url == "in-cluster":
            if not (host := os.environ.get("KUBERNETES_SERVICE_HOST")):
                raise ValueError("this process does not run in a pod")
            port = os.environ.get("KUBERNETES_SERVICE_PORT", "443")
            url = f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
            token_file = token_file or f"{SERVICE_ACCOUNT}/token"
            ca_file = ca_file or f"{SERVICE_ACCOUNT}/ca.crt"
            own_namespace = own_namespace or (SERVICE_ACCOUNT / "namespace").read_text().strip()
        elif not re.fullmatch(r"https?://([\w.-]+|\[[0-9a-fA-F:]+\])(:\d+)?(/\S*)?", url):
            raise ValueError("the value is not a valid URL")
    with _setting("TOCSIN_KUBERNETES_TOKEN_FILE", "name a file that contains only the token"):
        if token_file and not re.fullmatch(r"[!-~]+", Path(token_file).read_text().strip()):
            raise ValueError(f"{token_file} does not contain a token")
    with _setting("TOCSIN_KUBERNETES_CA_FILE", "name a file with the cluster's certificate in PEM format"):
        return Access(url, verifying_context(ca_file=ca_file), token_file, own_namespace)


@contextmanager
def _setting(variable: str, fix: str) -> Iterator[None]:
    try:
        yield
    except (OSError, ValueError) as error:
        problem = Problem(pointer=variable, code="setting", detail=str(error), fix=fix)
        raise InvalidError([problem]) from None
