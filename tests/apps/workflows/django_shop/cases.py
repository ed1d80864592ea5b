"""Tests of a Django project with workflows, which `tests/platform/workflows/simulator/test_django_thread.py` runs."""

import asyncio
from contextlib import suppress

from django.db import connection, transaction
from django.test import TestCase, TransactionTestCase

from tocsin import AsyncClient, Client, activity, workflow
from tocsin.testing import Environment
from tocsin.transactions import create_tables
from tocsin.workflows.testing import Slow, run
from workflows.django_shop.models import Order

client = Client("http://tocsin.invalid", patience=0)


@activity(max_attempts=1)
def add() -> int:
    Order.objects.create()
    return Order.objects.count()


@activity(max_attempts=1)
async def add_async() -> int:
    await Order.objects.acreate()
    return await Order.objects.acount()


@activity(max_attempts=3)
def add_once() -> int:
    with activity.once(connection, int) as step:
        if not step.done:
            step.result = add.function()
            if activity.info().attempt == 1:
                raise ConnectionError("before the commit")
    if activity.info().attempt == 2:
        raise ConnectionError("after the commit")
    return step.result


@workflow
async def two_orders() -> list[int]:
    return [await add(), await add_async()]


@workflow
async def one_order() -> int:
    return await add_once()


class Cases:
    """Tests for both base classes. Each would notice the rows of an earlier one."""

    def setUp(self):
        create_tables(connection)
        Order.objects.create()
        self.environment = self.enterContext(Environment())

    def test_activities_see_the_rows_of_the_test(self):
        assert run(two_orders).result == [2, 3]

    async def test_activities_see_the_rows_of_an_async_test(self):
        assert run(two_orders).result == [2, 3]
        assert await AsyncClient(client.server, patience=0).execute_workflow(two_orders) == [4, 5]

    def test_sync_function_may_return_a_coroutine_with_queries(self):
        assert run(two_orders, activities={add: Slow("1s", add_async.function)}).result == [2, 3]

    def test_async_activity_may_wait_for_another_workflow(self):
        async def delegate():
            return await AsyncClient(client.server, patience=0).execute_workflow(one_order)

        assert run(two_orders, activities={add: delegate}).result == [2, 3]

    def test_step_commits_once(self):
        assert run(one_order).result == Order.objects.count() == 2

    def test_step_may_run_while_the_caller_has_a_transaction(self):
        with transaction.atomic():
            assert client.execute_workflow(one_order) == 2

    def test_step_is_refused_in_a_transaction_of_its_activity(self):
        ended = run(one_order, activities={add_once: transaction.atomic(add_once.function)})
        assert "already has one" in ended.error

    def test_start_follows_its_transaction(self):
        with suppress(KeyError), transaction.atomic():
            client.start_workflow(one_order, id="undone", in_transaction=connection)
            raise KeyError
        with transaction.atomic():
            for name in ("first", "second"):
                client.start_workflow(one_order, id=name, in_transaction=connection)
            assert self.environment.workflow_ids == []
        assert client.workflow("second").result() == 3
        assert self.environment.workflow_ids == ["first", "second"]


class RolledBack(Cases, TestCase):
    def test_executed_commit_hooks_start_a_workflow_once(self):
        with self.captureOnCommitCallbacks(execute=True), transaction.atomic():
            client.start_workflow(one_order, id="once", if_running="terminate", in_transaction=connection)
        assert self.environment.workflow_ids == ["once"]


class Committed(Cases, TransactionTestCase):
    def test_own_event_loop_leaves_no_connection(self):
        async def main():
            return run(two_orders).result

        assert asyncio.run(main()) == [2, 3]
