"""Generated values of the message types of model SDKs, passed through a workflow. Prints a line of JSON for each type.

    python library_values.py COUNT

It runs with the release that PYTHONPATH selects. Each stop compares its value with one that is generated again, by `==`.
"""

import dataclasses
import json
import random
import sys
from collections import Counter, abc
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin, get_type_hints

from anthropic import types as anthropic
from langchain_core import messages as langchain
from openai.types import chat as openai
from openai.types.responses import ResponseInputItemParam
from pydantic import BaseModel
from pydantic_ai import messages as pydantic_ai
from typing_extensions import is_typeddict

from tocsin import activity, workflow
from tocsin.workflows import testing

TYPES = {
    "openai requests": openai.ChatCompletionMessageParam,
    "openai responses": openai.ChatCompletion,
    "openai items": ResponseInputItemParam,
    "anthropic requests": anthropic.MessageParam,
    "anthropic responses": anthropic.Message,
    "pydantic-ai": pydantic_ai.ModelMessage,
    "langchain": langchain.AnyMessage,
    "langchain by base class": langchain.BaseMessage,
}
WHOLE_MESSAGES = (
    langchain.HumanMessage | langchain.AIMessage | langchain.SystemMessage | langchain.ToolMessage
)
MAX_DEPTH = 7
MAX_DRAWS = 20  # of a conversation, because the checks of a library refuse some combinations of fields
PROVIDER_KEY = "provider_note"
SCALARS = {
    str: ("tea", "Grüße", ""),
    int: (0, 7),
    float: (0.5, 2.0),
    bool: (True, False),
    bytes: (b"tea", b"\x89PNG\xff"),
    Decimal: (Decimal("0.25"),),
    datetime: (datetime(2027, 1, 4, 10, tzinfo=UTC),),
    NoneType: (None,),
}


class NoValueError(Exception):
    """Type for which no value can be generated, such as a file."""


def generate(annotation, dice, depth=0):
    origin, args = get_origin(annotation) or annotation, get_args(annotation)
    if depth > MAX_DEPTH + 5:
        raise NoValueError
    if origin is Annotated or getattr(origin, "_name", "") in ("Required", "NotRequired"):
        return generate(args[0], dice, depth)
    if type(origin).__name__ == "TypeAliasType":
        return generate(origin.__value__, dice, depth)
    if origin in (Union, UnionType):
        return _any_of(args, dice, depth)
    if origin is Literal:
        return dice.choice(args)
    if origin in (Any, object):
        return dice.choice(("tea", 7, {"city": "Oslo"}, [1, None]))
    if origin in SCALARS:
        return dice.choice(SCALARS[origin])
    count = dice.randint(1, 2) if depth < MAX_DEPTH else 0
    if origin in (list, abc.Iterable, abc.Sequence):
        return [generate(args[0] if args else Any, dice, depth + 1) for _ in range(count)]
    if origin in (dict, abc.Mapping):
        return {f"key{n}": generate(args[1] if args else Any, dice, depth + 1) for n in range(count)}
    return _record(origin, dice, depth)


def _any_of(members, dice, depth):
    for member in dice.sample(members, len(members)):
        with suppress(NoValueError):
            return generate(member, dice, depth)
    raise NoValueError


def _record(cls, dice, depth):
    if is_typeddict(cls):
        hints = get_type_hints(cls, include_extras=True)
        required = {
            name for name, hint in hints.items() if "Required[" in str(hint)[:30].replace("NotRequired[", "")
        }
        required |= cls.__required_keys__
    elif isinstance(cls, type) and issubclass(cls, BaseModel):
        cls.model_rebuild()
        hints = {name: field.annotation for name, field in cls.model_fields.items()}
        required = {name for name, field in cls.model_fields.items() if field.is_required()}
    elif dataclasses.is_dataclass(cls):
        fields = [field for field in dataclasses.fields(cls) if field.init and not field.name.startswith("_")]
        hints = {field.name: _hints_of(cls)[field.name] for field in fields}
        required = {field.name for field in fields if field.default is dataclasses.MISSING}
    else:
        raise NoValueError
    names = [name for name in hints if name in required or (depth < MAX_DEPTH and dice.random() < 0.4)]
    values = {name: generate(hints[name], dice, depth + 1) for name in names}
    if is_typeddict(cls):
        return values | ({PROVIDER_KEY: "cached"} if depth == 1 and dice.random() < 0.2 else {})
    try:
        return cls(**values)
    except Exception as error:  # of the library's own checks
        raise NoValueError from error


def _hints_of(cls):
    try:
        return get_type_hints(cls)
    except NameError as error:
        raise NoValueError from error


def conversation(name, seed):
    item_type = WHOLE_MESSAGES if name.startswith("langchain") else TYPES[name]
    dice = random.Random(seed)
    for _ in range(MAX_DRAWS):
        with suppress(NoValueError):
            messages = generate(list[item_type], dice)
            if name != "pydantic-ai" or _survives_own_storage(messages):
                return messages
    raise NoValueError


def _survives_own_storage(messages):
    """Return whether pydantic-ai reads its own JSON back as equal messages: its validators convert some parts."""
    adapter = pydantic_ai.ModelMessagesTypeAdapter
    return adapter.validate_json(adapter.dump_json(messages)) == messages


def materialized(value):
    """Return a copy with lists in place of iterators, as a library reads a value."""
    if isinstance(value, dict):
        return {key: materialized(part) for key, part in value.items()}
    return [materialized(part) for part in value] if isinstance(value, list | abc.Iterator) else value


def problems_of(stop, name, seed, received):
    expected, value = conversation(name, seed), materialized(received)
    if value == expected:
        return []
    lacks_key = PROVIDER_KEY in str(expected) and PROVIDER_KEY not in str(value)
    is_emptied = str(value).count("[]") > str(expected).count("[]")
    return [f"{stop}: {'emptied' if is_emptied else 'lost key' if lacks_key else 'changed'}"]


def define(name):
    messages_type = list[TYPES[name]]

    @activity(name=f"echo {name}")
    def echo(messages: messages_type) -> messages_type:
        return messages

    @activity(name=f"read {name}")
    def read(stop: str, seed: int, messages: messages_type) -> list[str]:
        return problems_of(stop, name, seed, messages)

    @workflow(name=f"relay {name}")
    async def relay(seed: int, messages: messages_type) -> list[str]:
        signalled = []

        @workflow.signal
        def add(more: messages_type) -> None:
            signalled.append(more)

        problems = await read("argument", seed, messages)
        problems += await read("argument again", seed, messages)
        echoed = await echo(messages)
        await workflow.until(lambda: signalled)
        for stop, value in (("result", echoed), ("signal", signalled[0])):
            problems += await read(stop, seed, value)
            problems += await read(f"{stop} again", seed, value)
        return problems

    class Messages:
        def add(self, more: messages_type) -> None: ...

    return relay, Messages.add


def outcomes(name, seed, relay, add):
    try:
        value = conversation(name, seed)
    except NoValueError:
        return ["no value"]
    try:
        flow = testing.start(relay, seed, value)
        flow.signal(add, value)
        done = flow.finish()
        testing.replay(relay, flow.history)
        return done.result or ["equal"]
    except Exception as error:
        return [f"error: seed {seed}: {type(error).__name__}: {str(error)[:300]}"]


def main(count):
    for name in TYPES:
        functions = define(name)
        counts = Counter(
            outcome for seed in range(int(count)) for outcome in outcomes(name, seed, *functions)
        )
        print(json.dumps({name: counts}), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
