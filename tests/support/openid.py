"""OpenID provider on loopback with discovery, key rotation, logins and simulated failures.

Logins use the code flow with PKCE, and the user has always logged in already. Codes and refresh tokens work once.

`answers` sets the behaviour of the discovery and key endpoints: `keys`, `error` (503), or `nothing` (hang until the
provider is closed).
"""

from __future__ import annotations

import json
import threading
from base64 import b64decode, urlsafe_b64encode
from datetime import timedelta
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from secrets import token_hex
from types import TracebackType
from typing import Any, Literal, Self
from urllib.parse import parse_qsl, urlencode
from uuid import uuid4

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa
from jwt.algorithms import RSAAlgorithm

from tocsin.clock import now


class OpenIdProvider:
    """OpenID provider; a context manager."""

    def __init__(self) -> None:
        self.answers: Literal["keys", "error", "nothing"] = "keys"
        self.asked = threading.Event()  # set by each request
        self._closed = threading.Event()
        self.lasts = timedelta(minutes=5)
        self.groups = ["billing"]  # of the user who logs in
        self.renewals = 0
        self.groups_in_userinfo = False  # instead of in the ID token
        self.renews_id_token = True
        self.secret_in_form = False  # the client is registered with `client_secret_post`
        self.refresh_bytes = 32
        self.failures: dict[str, int] = {}  # status of the next response, by path
        self.last_login: dict[str, str] = {}  # parameters of the login page
        self._logins: dict[str, dict[str, str]] = {}  # by code or refresh token
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), self._handler())
        self._server.daemon_threads = True
        self.issuer = f"http://127.0.0.1:{self._server.server_port}"
        self.rotate("first")

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True).start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._closed.set()
        self._server.shutdown()
        self._server.server_close()

    def rotate(self, name: str) -> None:
        """Replace the signing key and discard the previous one."""
        self._name = name
        self._key = rsa.generate_private_key(public_exponent=65537, key_size=2048)
        # Loading a private key validates it, which takes far longer than a signature.
        self._signing_key = jwt.PyJWK.from_json(RSAAlgorithm.to_jwk(self._key))

    def token(self, *, named: bool = True, **claims: Any) -> str:
        """Return a token for a user in the group `billing`; with `named`, its header includes the key ID."""
        defaults = {
            "iss": self.issuer,
            "aud": "tocsin",
            "sub": "u1",
            "email": "ada@example.com",
            "groups": ["billing"],
        }
        times = {"iat": now(), "exp": now() + timedelta(minutes=5)}
        headers = {"kid": self._name} if named else {}
        return jwt.encode(defaults | times | claims, self._signing_key, algorithm="RS256", headers=headers)

    def _log_in(self, query: str) -> str:
        """Return the address to which the browser returns with a code."""
        login = self.last_login = dict(parse_qsl(query))
        assert (login["response_type"], login["code_challenge_method"]) == ("code", "S256")
        code = uuid4().hex
        self._logins[code] = login
        return f"{login['redirect_uri']}?{urlencode({'code': code, 'state': login['state']})}"

    def _tokens(self, form: dict[str, str], credentials: str) -> dict[str, Any]:
        """Return the tokens for a code or a refresh token, or an error."""
        client = b64decode(credentials.removeprefix("Basic ")).decode()
        if self.secret_in_form:
            client = f"{form.get('client_id')}:{form.get('client_secret')}"
        if client != "console:s3cret":
            return {"error": "invalid_client", "error_description": "the secret has expired"}
        is_refresh = form["grant_type"] == "refresh_token"
        login = self._logins.pop(form["refresh_token" if is_refresh else "code"], None)
        if login is None:
            return {"error": "invalid_grant"}
        if is_refresh:
            self.renewals += 1
        else:
            digest = sha256(form["code_verifier"].encode()).digest()
            if urlsafe_b64encode(digest).rstrip(b"=").decode() != login["code_challenge"]:
                return {"error": "invalid_grant"}
        refresh = token_hex(self.refresh_bytes // 2)
        self._logins[refresh] = login
        claims: dict[str, Any] = {
            "aud": "console",
            "nonce": login["nonce"],
            "groups": None if self.groups_in_userinfo else self.groups,
            "exp": now() + self.lasts,
        }
        tokens = {"access_token": "access", "refresh_token": refresh, "token_type": "Bearer"}
        return (
            tokens if is_refresh and not self.renews_id_token else tokens | {"id_token": self.token(**claims)}
        )

    def _document(self, path: str) -> dict[str, Any]:
        if path.endswith("/.well-known/openid-configuration"):
            pages = {"authorization_endpoint": "authorize", "token_endpoint": "token", "jwks_uri": "keys"}
            pages["userinfo_endpoint"] = "userinfo"
            return {"issuer": self.issuer} | {name: f"{self.issuer}/{page}" for name, page in pages.items()}
        key = json.loads(RSAAlgorithm.to_jwk(self._key.public_key()))
        return {"keys": [key | {"kid": self._name, "use": "sig", "alg": "RS256"}]}

    def _handler(self) -> type[BaseHTTPRequestHandler]:
        provider = self

        class Handler(BaseHTTPRequestHandler):
            def log_message(self, format: str, *args: Any) -> None:
                pass

            def do_GET(self) -> None:
                provider.asked.set()
                if provider.answers == "nothing":
                    provider._closed.wait()
                    return
                if provider.answers == "error":
                    self.send_error(503)
                    return
                path, _, query = self.path.partition("?")
                if path == "/authorize":
                    self.send_response(302)
                    self.send_header("Location", provider._log_in(query))
                    self.send_header("Content-Length", "0")
                    self.end_headers()
                    return
                if path in provider.failures:
                    self.send_error(provider.failures.pop(path))
                elif path == "/userinfo" and self.headers["Authorization"] == "Bearer access":
                    self._answer({"sub": "u1", "email": "ada@example.com", "groups": provider.groups})
                else:
                    self._answer(provider._document(path))

            def do_POST(self) -> None:
                form = self.rfile.read(int(self.headers["Content-Length"])).decode()
                if self.path in provider.failures:
                    self.send_error(provider.failures.pop(self.path))
                    return
                self._answer(provider._tokens(dict(parse_qsl(form)), self.headers.get("Authorization", "")))

            def _answer(self, document: dict[str, Any]) -> None:
                body = json.dumps(document).encode()
                self.send_response(400 if "error" in document else 200)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

        return Handler
