"""Payroll that numbers its payments, and skips an employee whose check fails at its first attempt."""

from __future__ import annotations

from tocsin import ActivityError, PermanentError, activity, workflow

_checked: set[str] = set()


@activity
def check(month: str, employee: str) -> None:
    if employee == "<Ada>" and month not in _checked:
        _checked.add(month)
        raise PermanentError("the bank is down")


@activity(max_attempts=1)
def pay(employee: str, number: int) -> None:
    pass


@workflow
async def payroll(month: str) -> int:
    paid, errors = 0, []
    for employee in ("<Ada>", "Grace"):
        try:
            await check(month, employee)
        except ActivityError as error:
            errors.append(error)
        else:
            paid += 1
            await pay(employee, paid)
    if errors:
        raise errors[0]
    return paid
