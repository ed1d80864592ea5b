"""Definitions inside a workflow: the check and the test environment refuse the same ones."""

from __future__ import annotations

import functools

import pytest

from tocsin import activity, workflow
from tocsin.workflows.team_code.checks import check
from tocsin.workflows.testing import run

CURRENCY = "EUR"


def traced(function):
    @functools.wraps(function)
    def wrapper(*args):
        return function(*args)

    return wrapper


async def closure(customer: str):
    @activity(timeout="5s")
    @traced
    def step():
        return customer

    return await step()


async def default(customer: str):
    @activity
    def step(customer=customer):
        return customer

    return await step()


def make_step(customer):
    def step():
        return customer

    return activity(step)


async def factory(customer: str):
    return await make_step(customer)()


async def child(customer: str):
    @workflow
    async def step():
        return customer

    return await step.child()


async def with_arguments(customer: str):
    import json

    @activity
    @traced
    def step(customer, currency=CURRENCY, count=1):
        return json.dumps([customer, currency, count])

    return await step(customer)


@pytest.mark.parametrize("function", [closure, default, factory, child])
def test_definition_that_captures_a_value_is_refused(function):
    (finding,) = check(workflow(function))
    assert (finding.call, "`def step(customer)`" in finding.fix) == (
        "the definition of step captures customer",
        True,
    )
    unchecked = workflow(trusted=[__name__])(function)
    assert run(unchecked, "acme").error == f"PermanentError: {finding.call}: {finding.fix}"


def test_definition_with_arguments_is_accepted():
    results = [run(workflow(with_arguments), customer).result for customer in "ab"]
    assert results == ['["a", "EUR", 1]', '["b", "EUR", 1]']
