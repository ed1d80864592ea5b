"""Errors name fields as the Python caller spelled them."""

from __future__ import annotations

import warnings
from datetime import date, datetime

import pytest
from pydantic import BaseModel, SecretStr

from tests.support.api import TASK, Api
from tocsin import Client, activity, workflow
from tocsin.client import RefusedError
from tocsin.workflows.errors import NotJsonError


@pytest.fixture
def client(api: Api) -> Client:
    api.job("nightly", schedule="0 2 * * *")
    client = Client("http://testserver", patience=0)
    client.close()
    client._last_pool.http, client._last_pool._idle = api.http, [api.http]
    return client


@pytest.mark.parametrize(
    ("options", "name", "pointer"),
    [
        ({"if_running": "wait"}, "if_running", "#/ifRunning"),
        ({"ifRunning": "wait"}, "ifRunning", "#/ifRunning"),
        ({"retry_policy": {"maxAttempts": 0}}, "retry_policy['maxAttempts']", "#/retryPolicy/maxAttempts"),
        ({"delay": "-5s"}, "delay", "#/delay"),
        ({"id": "a/b"}, "id", "#/id"),
    ],
)
def test_start_names_its_keyword(client: Client, options, name: str, pointer: str) -> None:
    with pytest.raises(RefusedError) as refusal:
        client.start_workflow("shop.pay", **options)
    (in_batch,) = client.start_workflows([{"workflow": "shop.pay"}], **options)
    for error in (refusal.value, in_batch):
        assert f"]: {name}: " in str(error)
        assert error.errors[0]["pointer"].startswith(pointer)


def test_generated_id_is_blamed_on_the_workflow(client: Client) -> None:
    with pytest.raises(RefusedError, match=r"\]: workflow: "):
        client.start_workflow("no/good")


def test_secret_is_refused_in_a_call_by_name(client: Client) -> None:
    with pytest.raises(NotJsonError, match="argument 1 contains a SecretStr"):
        client.start_workflow("shop.pay", SecretStr("key"))
    handle = client.start_workflow("shop.pay")
    with pytest.raises(NotJsonError, match="argument login contains a SecretStr"):
        handle.signal("approve", login={"password": SecretStr("key")})


def test_nan_is_refused_with_its_field(client: Client) -> None:
    with pytest.raises(ValueError, match=r"args\[0\] is nan"):
        client.request("POST", "/workflows", {"args": [float("nan")]})


@pytest.mark.slow
@pytest.mark.parametrize("key", ["a ", "a\n", "schlüssel"])
def test_invalid_header_is_named(client: Client, key: str) -> None:
    with pytest.raises(ValueError, match="the header Idempotency-Key is not valid"):
        client.request("POST", "/jobs/name:nightly/runs", headers={"Idempotency-Key": key})


def test_own_idempotency_key_replaces_the_generated_one(client: Client) -> None:
    replies = [
        client.request("POST", "/jobs/name:nightly/runs", headers={name: "a"})
        for name in ("Idempotency-Key", "idempotency-key")
    ]
    assert replies[0].body["runId"] == replies[1].body["runId"]


def test_advice_names_the_keyword(client: Client) -> None:
    client.start_workflow("shop.pay", id="order-7")
    with pytest.raises(RefusedError, match="if_running") as refusal:
        client.start_workflow("shop.pay", id="order-7")
    assert "ifRunning" in refusal.value.fix


def test_methods_name_their_arguments(client: Client) -> None:
    with pytest.raises(RefusedError, match=r"\]: most: "):
        client.start_backfill("nightly", date(2026, 1, 1), most=0)
    with pytest.raises(RefusedError, match=r"\]: time_zone: "):
        client.run_summary(time_zone="Europe/Berln")
    with pytest.raises(RefusedError, match=r"\]: start: "):
        list(client.runs(start=datetime.fromisoformat("2026-01-01T00:00")))


def test_documents_and_raw_requests_keep_their_spelling(client: Client) -> None:
    with pytest.raises(RefusedError, match="#/retryPolicy/maxAttempts: "):
        client.create_job({"name": "other", "task": TASK, "retryPolicy": {"maxAttempts": 0}})
    with pytest.raises(RefusedError, match=r"\?from: "):
        list(client.pages("/runs", **{"from": "soon"}))


@pytest.mark.slow
@pytest.mark.parametrize(
    "call",
    [
        lambda client: client.start_run("nightly", nominal_time="2026-01-01"),
        lambda client: client.start_backfill("nightly", start="2026-01-01"),
        lambda client: list(client.runs(start="2026-01-01")),
    ],
)
def test_text_for_a_time_is_refused_with_its_fix(client: Client, call) -> None:
    with pytest.raises(TypeError, match="'2026-01-01' is not a time; pass a datetime"):
        call(client)


@workflow
async def pay() -> None: ...


@activity
def charge() -> None: ...


AT = {"name": "once", "schedule": {"at": datetime.fromisoformat("2099-01-01T00:00Z")}, "task": TASK}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda client: client.start_workflow(pay()), "pay was called"),
        (lambda client: client.start_workflow(charge), "charge is an activity"),
        (lambda client: client.start_workflows([{"workflow": pay.function}]), "pay is not a workflow"),
        (lambda client: client.job(client.job("nightly")), "name or the ID of a job, not a Job object"),
        (lambda client: client.apply({"name": "a", "task": TASK}), "takes a list of documents"),
        (
            lambda client: client.create_job(AT | {"labels": AT["schedule"]}),
            r"labels\['at'\] is a datetime.*2099-01-01T00:00:00",
        ),
        (
            lambda client: client.apply([AT | {"labels": AT["schedule"]}]),
            r"\['labels'\]\['at'\] is a datetime",
        ),
    ],
)
def test_argument_of_the_wrong_type_is_named(client: Client, call, message: str) -> None:
    with pytest.raises(TypeError, match=message):
        call(client)


def test_single_name_is_removed_as_a_whole(client: Client) -> None:
    assert client.apply([], remove="nightly").removed == 1


def test_rule_for_an_id_warns_its_caller_without_one(client: Client) -> None:
    with pytest.warns(UserWarning, match="refuse has no effect without an ID") as caught:
        client.start_workflow("shop.pay", if_ended="refuse")
    assert [warning.filename for warning in caught] == [__file__]


def test_model_in_a_job_is_refused_with_its_conversion(client: Client) -> None:
    class Line(BaseModel): ...

    with pytest.raises(TypeError, match=r'pass its model_dump\(mode="json"\)'):
        client.create_job({"name": "a", "task": {"workflow": {"name": "shop.pay", "args": [Line()]}}})


@workflow
async def transfer(account: str, owner: str = "bank", wait_timeout: float = 5) -> None: ...


@pytest.mark.slow
@pytest.mark.parametrize(
    "start",
    [
        lambda client: client.start_workflow(transfer, "7", owner="ada"),
        lambda client: client.start_workflows([{"workflow": transfer, "args": ["7"], "owner": "ada"}]),
    ],
)
def test_option_that_hides_a_parameter_warns_its_caller(client: Client, start) -> None:
    with pytest.warns(UserWarning, match=r"owner is an option .* transfer\.with_args\(owner=…\)") as caught:
        start(client)
    assert [warning.filename for warning in caught] == [__file__]


def test_wait_timeout_that_hides_a_parameter_warns(client: Client) -> None:
    with (
        warnings.catch_warnings(action="error"),
        pytest.raises(UserWarning, match="wait_timeout is an option"),
    ):
        client.execute_workflow(transfer, "7", wait_timeout=0.01)


def test_option_next_to_an_explicit_argument_does_not_warn(client: Client, recwarn) -> None:
    client.start_workflow(transfer, "7", "ada", owner="billing")
    client.start_workflow(transfer, "7", kwargs={"owner": "ada"}, owner="billing")
    client.start_workflow(transfer.with_args("7"), owner="billing")
    client.start_workflow(transfer, "7", tier="batch")
    assert not [warning for warning in recwarn if warning.category is UserWarning]


def test_id_on_a_signal_warns(client: Client) -> None:
    with pytest.warns(UserWarning, match="an ID has no effect on a signal"):
        client.start_workflow("shop.pay").with_options(id="tip-1").signal("tip", 5)


@pytest.mark.slow
def test_use_of_a_workflow_with_another_function_warns_its_caller(client: Client) -> None:
    client.start_workflow("shop.pay", id="order-7")
    with pytest.warns(UserWarning, match="shop.refund was not started") as caught:
        client.start_workflow("shop.refund", id="order-7", if_running="use")
    assert [warning.filename for warning in caught] == [__file__]
    with pytest.warns(UserWarning, match="shop.refund was not started"):
        client.start_workflows([{"workflow": "shop.refund", "id": "order-7"}], if_running="use")
