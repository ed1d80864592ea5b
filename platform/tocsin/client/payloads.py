"""Arguments, messages and results of workflows in the form that is sent: JSON, encrypted if a codec is set."""

from __future__ import annotations

import inspect
import json
import sys
import warnings
from annotationlib import Format
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import date, timedelta
from functools import cache, lru_cache
from typing import TYPE_CHECKING, Any

from tocsin.client.errors import ClientError
from tocsin.client.start_options import Message as Message
from tocsin.config.variables import read_variable
from tocsin.errors import TocsinError
from tocsin.workflows.celery_canvas import celery_values
from tocsin.workflows.requests.start_advice import unused_id_rules

if TYPE_CHECKING:
    from tocsin.model.responses import RunOut
    from tocsin.workflows.codec import Values
    from tocsin.workflows.definitions import Start, Workflow

_FIELDS = {"if_running": "ifRunning", "if_ended": "ifEnded", "retry_policy": "retryPolicy"}
_OF_TASK = {f"task/workflow/{name}": name for name in ("args", "kwargs", "context")}
# These keywords are always options, never arguments of the workflow's function.
_OPTIONS = frozenset({"id", "if_running", "if_ended", "signal", "update", "labels", "owner", "tier", "pool"})
_SENT = frozenset({"kwargs", "ifRunning", "ifEnded"})  # options that the API spells differently


# These keywords are options, unless the workflow's function has such a parameter and no other argument for it.
_LIMITS = frozenset({"timeout", "retry_policy", "concurrency", "context", "delay"})


class WorkflowFailedError(ClientError):
    """End of a workflow without a result. `status` is `failed`, `cancelled` or `skipped`.

    `traceback` is that of the exception in the workflow's code; None without one, or if it cannot be decrypted.
    """

    def __init__(
        self, workflow_id: str, status: str, reason: str | None, error: str | None, traceback: object = None
    ) -> None:
        super().__init__(f"workflow {workflow_id} is {status}: {error or reason or 'unknown reason'}")
        self.status = status
        self.reason = reason
        self.error = error
        self.traceback = traceback if isinstance(traceback, str) else None
        if self.traceback:
            self.add_note(f"In the worker:\n{self.traceback}")


def codec() -> Values:
    """Return the codec of TOCSIN_WORKFLOW_CODEC, which workers use too. Raises InvalidError."""
    return _load(read_variable("TOCSIN_WORKFLOW_CODEC") or "")


@cache
def _load(name: str) -> Values:
    from tocsin.workflows.codec import load

    return load(name)


def sealed(args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
    """Return arguments in the form that is sent. Raises NotJsonError, a ValueError."""
    from tocsin.workflows.codec import each
    from tocsin.workflows.values.data import pack_untyped

    return each(pack_untyped(args, kwargs), codec().seal)


def message(name: str | Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
    """Return the body of a signal, a query or an update. Raises TypeError for arguments that it does not declare."""
    from tocsin.workflows.codec import each
    from tocsin.workflows.messages import pack

    return each(pack(name, args, kwargs), codec().seal)


def decrypted(value: Any) -> Any:
    """Return a result or an answer. Raises CodecError if it is encrypted, and this process cannot decrypt it."""
    from tocsin.workflows.codec import Values

    return (codec() if codec().has_codec else Values(strict=True)).open(value)


def answer_of(name: str | Callable[..., Any], value: Any) -> Any:
    """Return the answer to a query or an update, decrypted and with its declared type."""
    from tocsin.workflows.messages import result_of

    return result_of(name, decrypted(value))


def start_request(
    workflow: Workflow[..., Any] | Start[Any] | str,
    args: tuple[Any, ...],
    keywords: dict[str, Any],
    wait_timeout: object = None,
) -> tuple[Workflow[..., Any] | str, dict[str, Any]]:
    """Return the workflow and the body of POST /workflows for the arguments of `start_workflow`."""
    fields = {name: value for name, value in keywords.items() if name in _OPTIONS}
    arguments = {name: value for name, value in keywords.items() if name not in _OPTIONS}
    definition, args, arguments = with_own_arguments(workflow, args, arguments)
    if definition is not workflow:  # `with_args` has the arguments
        fields |= {name: arguments.pop(name) for name in keywords if name in _LIMITS}
    elif not isinstance(definition, str):
        options = fields | {"wait_timeout": wait_timeout}
        _warn_about_hidden_parameters(definition.function, len(args), arguments.get("kwargs", {}), options)
    return definition, start_body(definition, args, fields | split(definition, arguments))


def _warn_about_hidden_parameters(
    function: Callable[..., Any], arg_count: int, kwargs: Mapping[str, Any], options: Mapping[str, Any]
) -> None:
    """Warn about each option that has the name of a parameter without an argument."""
    for name in _keyword_parameters(function, arg_count):
        if options.get(name) is not None and name not in kwargs:
            warn(
                f"{name} is an option of the start, so the workflow's parameter {name} does not get its value: "
                f"pass arguments with {function.__name__}.with_args({name}=…)"
            )


@lru_cache(maxsize=1024)
def _keyword_parameters(function: Callable[..., Any], arg_count: int) -> tuple[str, ...]:
    """Return the parameters that accept a keyword after this number of positional arguments."""
    parameters = inspect.signature(function, annotation_format=Format.FORWARDREF).parameters
    return tuple(
        parameter.name
        for place, parameter in enumerate(parameters.values())
        if parameter.kind is parameter.KEYWORD_ONLY
        or (parameter.kind is parameter.POSITIONAL_OR_KEYWORD and place >= arg_count)
    )


def pass_on_warnings(run: Mapping[str, Any]) -> None:
    """Warn of a taken ID, a signal without a function, or an idle repair. Other warnings precede the request."""
    for warning in run.get("warnings") or ():
        if warning["pointer"] in ("#/workflow", "#/name", "#/repeatFailed"):
            warn(f"{warning['detail']}: {warning['fix']}")


def warn(text: str) -> None:
    """Warn at the line that has called the client."""
    frame = inspect.currentframe()
    level = 1
    while frame and frame.f_globals.get("__name__", "").startswith("tocsin.client."):
        frame = frame.f_back
        level = level + 1
    warnings.warn(text, stacklevel=level)


def start_names(keywords: Mapping[str, Any]) -> dict[str, str]:
    """Return the keywords of a start by the fields of POST /workflows, and of the job that it creates."""
    names = {field: name for name, field in _FIELDS.items() if field not in keywords}
    for name in ("timeout", "delay"):
        spellings = (f"{name}Sec", f"{name}_sec")
        names[f"{name}Sec"] = next((spelling for spelling in spellings if spelling in keywords), name)
    job_name = "id" if keywords.get("id") else "workflow"  # a generated ID begins with the workflow's name
    return names | {"task/workflow/name": "workflow", "name": job_name} | _OF_TASK


def start_body(
    workflow: Workflow[..., Any] | str, args: Sequence[Any], options: dict[str, Any]
) -> dict[str, Any]:
    """Return the body of POST /workflows. Raises TypeError for arguments that the workflow does not accept."""
    fields = {_FIELDS.get(name, name): value for name, value in options.items() if value is not None}
    kwargs = dict(fields.pop("kwargs", {}))
    if not isinstance(workflow, str):
        fields = _options_of(workflow, options) | fields
    for problem in unused_id_rules(fields.get("id"), fields.get("ifRunning"), fields.get("ifEnded")):
        warn(f"{problem.detail}: {problem.fix}")
    for name in ("timeout", "delay"):
        if isinstance(fields.get(name), timedelta):
            fields[f"{name}Sec"] = fields.pop(name).total_seconds()
        elif isinstance(fields.get(name), date):
            raise TypeError(f'{name} is a duration, not a date: pass a timedelta or a text such as "10m"')
    context = fields.pop("context", {})
    if context := _with_trace(dict(context)) if isinstance(context, Mapping) else context:
        fields["context"] = context
    for kind in ("signal", "update"):
        if kind in fields:
            fields[kind] = _first_message(fields[kind])
    if isinstance(workflow, str):
        return {"workflow": workflow, **sealed(args, kwargs), **fields}
    from tocsin.workflows.values.data import pack

    values = pack(workflow.function, args, kwargs)
    return {"workflow": workflow.name, **sealed(values["args"], values["kwargs"]), **fields}


def _options_of(workflow: Workflow[..., Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options of a workflow's object that the call does not replace. None removes one of its limits."""
    replaced = {
        _FIELDS.get(name, name) for name, value in given.items() if value is not None or name in _LIMITS
    }
    fields = workflow.options.start_fields()
    return {name: value for name, value in fields.items() if name.removesuffix("Sec") not in replaced}


def _with_trace(context: dict[str, str]) -> dict[str, str]:
    """Return the context with the caller's OpenTelemetry span, unless it has a trace or no room for one."""
    if "opentelemetry.trace" not in sys.modules or "traceparent" in context:
        return context
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    from tocsin.model.tasks.workflow_task import MAX_CONTEXT_ENTRIES, MAX_CONTEXT_VALUE

    trace: dict[str, str] = {}
    TraceContextTextMapPropagator().inject(trace)
    traced = {name: value for name, value in trace.items() if len(value) <= MAX_CONTEXT_VALUE} | context
    return traced if len(traced) <= MAX_CONTEXT_ENTRIES else context


def with_own_arguments(
    workflow: Workflow[..., Any] | Start[Any] | str, args: tuple[Any, ...], options: dict[str, Any]
) -> tuple[Workflow[..., Any] | str, tuple[Any, ...], dict[str, Any]]:
    """Return workflow, arguments and options, with the arguments of `with_args` added to these."""
    if isinstance(workflow, str):
        return workflow, args, options
    from tocsin.workflows.definitions import Start, Workflow

    if isinstance(workflow, Workflow):
        return workflow, args, options
    if not isinstance(workflow, Start):
        raise _not_a_workflow(workflow)
    return (
        workflow.workflow,
        (*workflow.args, *args),
        {**options, "kwargs": workflow.kwargs | options.get("kwargs", {})},
    )


def _not_a_workflow(value: object) -> TypeError:
    from tocsin.workflows.definitions import Activity

    if inspect.iscoroutine(value):
        value.close()  # otherwise Python also warns that it was never awaited
        return TypeError(f"{value.__name__} was called: pass the workflow itself, and its arguments after it")
    if isinstance(value, Activity):
        return TypeError(f"{value.name} is an activity: start a workflow that calls it")
    name = getattr(value, "__qualname__", f"a {type(value).__name__} object")
    return TypeError(f"{name} is not a workflow: pass a function with @workflow, or its name")


def split(workflow: Workflow[..., Any] | str, options: dict[str, Any]) -> dict[str, Any]:
    """Return the options, with the arguments of the workflow's function moved to `kwargs`.

    Only a workflow object has a function; for a name all keywords are fields of POST /workflows.
    """
    if isinstance(workflow, str):
        return options
    api_fields = _SENT | _limits_of(workflow.function) | _LIMITS.intersection(options.get("kwargs", ()))
    fields = {name: value for name, value in options.items() if name in api_fields}
    arguments = {name: value for name, value in options.items() if name not in api_fields}
    return {**fields, "kwargs": {**fields.get("kwargs", {}), **arguments}}


@lru_cache(maxsize=1024)
def _limits_of(function: Callable[..., Any]) -> frozenset[str]:
    parameters = inspect.signature(function, annotation_format=Format.FORWARDREF).parameters
    takes_all = any(each.kind is inspect.Parameter.VAR_KEYWORD for each in parameters.values())
    return frozenset() if takes_all else _LIMITS - parameters.keys()


def _first_message(first: Message) -> dict[str, Any]:
    if isinstance(first, Mapping):
        return message(first["name"], first.get("args", ()), first.get("kwargs", {}))
    name, *args = (first,) if isinstance(first, str) or callable(first) else first
    return message(name, args, {})


def has_arguments_to_seal(job: Mapping[str, Any]) -> bool:
    """Return whether a codec is set, and the job or patch has a workflow with valid arguments."""
    task = job.get("task")
    workflow = task.get("workflow") if isinstance(task, Mapping) else None
    return (
        isinstance(workflow, Mapping)
        and isinstance(workflow.get("args") or (), list | tuple)
        and isinstance(workflow.get("kwargs") or {}, Mapping)
        and codec().has_codec
    )


def sealed_job(job: Mapping[str, Any], stored: Mapping[str, Any] | None = None) -> Mapping[str, Any]:
    """Return a job with the arguments of its workflow encrypted.

    Arguments that equal those of the `stored` job keep their form, because encrypting again would look like a change.
    """
    if not has_arguments_to_seal(job):
        return job
    workflow = dict(job["task"]["workflow"])
    before = (stored or {}).get("task", {}).get("workflow", {})
    new = sealed(workflow.get("args") or (), workflow.get("kwargs") or {})
    for name in ("args", "kwargs"):
        if workflow.get(name):
            old_values, new_values = (json.dumps(_opened(form).get(name)) for form in (before, new))
            is_unchanged = old_values == new_values != json.dumps(before.get(name))  # and not in clear text
            workflow[name] = before[name] if is_unchanged else new[name]
    return _with_sealed_workflow(job, workflow)


def sealed_patch(patch: Mapping[str, Any], stored: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a merge patch with encrypted arguments. The server cannot read them, so they are merged here."""
    from tocsin.model.merge import merge

    workflow = dict(patch["task"]["workflow"])
    before = stored["task"].get("workflow", {}).get("kwargs", {})
    if workflow.get("args"):
        workflow["args"] = sealed(workflow["args"], {})["args"]
    for name, value in (workflow.get("kwargs") or {}).items():
        if value is not None:
            old = before.get(name)
            new = codec().seal(merge(codec().open(old), value))
            workflow["kwargs"] = {
                **workflow["kwargs"],
                name: dict.fromkeys(old if isinstance(old, dict) else ()) | new,
            }
    return _with_sealed_workflow(patch, workflow)


def _with_sealed_workflow(job: Mapping[str, Any], workflow: dict[str, Any]) -> Mapping[str, Any]:
    """Return the job with these encrypted arguments, except for those that are only a template variable."""
    from tocsin.model.tasks.time_variables import VARIABLE

    def choose(plain: Any, encrypted: Any) -> Any:
        if isinstance(plain, str) and VARIABLE.fullmatch(plain):
            return plain
        if match := VARIABLE.search(str(plain)):
            problem = (
                f"{match[0]} is not replaced inside an encrypted argument: pass it as an argument of its own"
            )
            warn(problem)
        return encrypted

    plain = job["task"]["workflow"]
    if plain.get("args"):
        workflow["args"] = list(map(choose, plain["args"], workflow["args"], strict=False))
    if plain.get("kwargs"):
        workflow["kwargs"] = {
            name: choose(plain["kwargs"].get(name), value) for name, value in workflow["kwargs"].items()
        }
    return {**job, "task": {**job["task"], "workflow": workflow}}


def opened_task(task: dict[str, Any]) -> dict[str, Any]:
    """Return the task of a job with the arguments of its workflow decrypted."""
    return {**task, "workflow": _opened(task["workflow"])} if has_arguments_to_seal({"task": task}) else task


def _opened(arguments: Mapping[str, Any]) -> dict[str, Any]:
    from tocsin.workflows.codec import each

    return each(arguments, codec().open)


def opened(run: Mapping[str, Any]) -> dict[str, Any]:
    """Return a run with decrypted output and tracebacks."""
    run = with_tracebacks(run)
    output = run.get("output") or {}
    text = output.get("text") or ""
    if not text.startswith('{"tocsin/sealed"'):
        return dict(run)
    decrypted = json.dumps(codec().open(json.loads(text)), ensure_ascii=False)
    return {**run, "output": {**output, "text": decrypted}}


def with_tracebacks(run: Mapping[str, Any]) -> dict[str, Any]:
    """Return a run with those tracebacks decrypted that this process has the key for."""

    def with_text(failure: Mapping[str, Any]) -> dict[str, Any]:
        if isinstance(failure.get("traceback"), dict):
            with suppress(TocsinError):
                return {**failure, "traceback": codec().open(failure["traceback"])}
        return dict(failure)

    return with_text(run) | (
        {"attempts": list(map(with_text, run["attempts"]))} if run.get("attempts") else {}
    )


def outcome_of(workflow: Workflow[..., Any] | None, run: RunOut) -> Any:
    """Return the result of an ended run. Raises WorkflowFailedError, and the errors of `result_of`."""
    if run.status != "succeeded":
        name = run.run_id if run.origin == "workflow" else run.job_name
        raise WorkflowFailedError(name, run.status, run.reason, run.error, run.traceback)
    text = run.output.text if run.output else None
    result = result_of(workflow, text)
    is_of_canvas = workflow is None and celery_values.RESULT_TAG in (text or "")
    return celery_values.from_result(result) if is_of_canvas else result


def result_of(workflow: Workflow[..., Any] | None, text: str | None) -> Any:
    """Return a workflow's result with the type of the function's annotation. Raises CodecError, ValueError."""
    value = decrypted(json.loads(text or "null"))
    if workflow is None:
        return value
    from tocsin.workflows.values.data import result_of

    return result_of(workflow.function, value)
