"""Outages of the broker and of the result backend, which are not failures of the task that a run waits for."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from celery.exceptions import Reject, SoftTimeLimitExceeded
from kombu.exceptions import EncodeError

from .broker_errors import is_broker_outage
from .headers import current_attempt
from .recording import replace_method
from .reporter import RETRY_SECONDS
from .reports import RETRY_PAUSE

logger = logging.getLogger(__package__)


def install(task: Any) -> None:
    """Wrap the methods in which a task meets an outage."""
    for name in ("store_result", "on_task_call", "add_pending_result"):
        replace_method(type(task.backend), name, _ignoring_backend_errors)
    task.retry = partial(_retry_until_published, task.retry)
    task.on_replace = partial(_replace_until_published, task.on_replace)


def _ignoring_backend_errors(original: Callable[..., Any], *args: Any, **options: Any) -> Any:
    """Call the result backend. The report of the task's outcome does not depend on it."""
    if (attempt := current_attempt.get()) is None:
        return original(*args, **options)
    try:
        return original(*args, **options)
    except (EncodeError, SoftTimeLimitExceeded):
        raise
    except Exception as error:  # of any backend's driver
        logger.warning("result_backend_failed id=%s error=%r: the task continues", attempt.task_id, error)
        return None


def _retry_until_published(retry: Callable[..., Any], /, *args: Any, **options: Any) -> Any:
    """Call `Task.retry`, which rejects the task if the message of the retry cannot be published."""
    if (attempt := current_attempt.get()) is None:
        return retry(*args, **options)
    began = time.monotonic()
    while True:
        try:
            return retry(*args, **options)
        except Reject as rejection:
            # Without retries left, Celery raises the task's own exception.
            if any(rejection is argument for argument in (*args, *options.values())):
                raise
            cause = rejection.reason
        if not is_broker_outage(cause) or time.monotonic() - began > RETRY_SECONDS:
            raise cause  # unlike a rejection, an exception leaves the task to the retry policy
        logger.warning("retry_not_published id=%s error=%r: it is repeated", attempt.task_id, cause)
        time.sleep(RETRY_PAUSE)


def _replace_until_published(on_replace: Callable[..., Any], signature: Any) -> Any:
    """Call `Task.on_replace`. A group that is partly sent is not repeated, as its chord would count tasks twice."""
    if (attempt := current_attempt.get()) is None:
        return on_replace(signature)
    began = time.monotonic()
    published = attempt.published
    while True:
        try:
            return on_replace(signature)
        except Exception as error:
            is_repeatable = is_broker_outage(error) and attempt.published == published
            if not is_repeatable or time.monotonic() - began > RETRY_SECONDS:
                raise
            logger.warning("replacement_not_published id=%s error=%r: it is repeated", attempt.task_id, error)
        time.sleep(RETRY_PAUSE)
