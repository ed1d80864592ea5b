"""Only a caller with a valid token can make the API read more than the usual limit, and only for values."""

import json

import pytest
from starlette.testclient import TestClient

from tests.api.routes.test_callbacks import complete, waiting
from tocsin.config.settings import Settings
from tocsin.json_body import DEFAULT_LIMIT, VALUE_LIMIT
from tocsin_api.app import create_app

CHUNK = b" " * 65_536
RUN = f"run_{'0' * 46}"


def start_of(size):
    empty = json.dumps({"workflow": "shop.pay", "args": [""]})
    return empty.replace('""', f'"{"x" * (size - len(empty))}"')


@pytest.mark.parametrize(("size", "status"), [(VALUE_LIMIT, 201), (VALUE_LIMIT + 1, 413)])
def test_start_may_have_the_size_of_the_limit(api, size, status):
    response = api.http.post(
        "/workflows", content=start_of(size), headers={"content-type": "application/json"}
    )
    assert response.status_code == status


@pytest.mark.parametrize("has_length", [True, False])
@pytest.mark.parametrize(
    ("chosen", "path", "status"),
    [
        ({"auth": "token"}, "/workflows", 401),
        ({"auth": "token"}, "/workflows/order-7/signal", 401),
        ({}, f"/runs/{RUN}/complete", 403),
        ({}, "/jobs", 413),
        ({"body_limit": DEFAULT_LIMIT}, "/workflows", 413),
    ],
)
def test_refused_body_is_not_read(api, database_url, chosen, path, status, has_length):
    app, chunks = create_app(Settings(database_url=database_url, **chosen)), []

    async def endless_body():
        chunks.append(CHUNK)
        return {"type": "http.request", "body": CHUNK, "more_body": True}

    async def counting(scope, receive, send):
        await app(scope, endless_body if scope["type"] == "http" else receive, send)

    with TestClient(counting) as http:
        response = http.post(path, headers={"content-length": str(VALUE_LIMIT)} if has_length else {})
    assert (response.status_code, response.headers["connection"]) == (status, "close")
    assert sum(map(len, chunks)) == (0 if has_length else DEFAULT_LIMIT + len(CHUNK))


def test_large_callback_is_accepted_once_and_replayed_with_its_key(api):
    run, headers = waiting(api)
    body = {"status": "succeeded", "output": "x" * 2 * DEFAULT_LIMIT}
    statuses = [complete(api, run, body, headers | {"Idempotency-Key": key}).status_code for key in "aab"]
    assert statuses == [204, 204, 403]
