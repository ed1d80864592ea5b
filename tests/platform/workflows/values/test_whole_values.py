"""Iterables, undeclared keys, subclasses, secrets and the application's own types arrive whole, or cause an error."""

import copy
import json
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from types import ModuleType
from typing import Annotated, Literal

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pydantic import BaseModel, PlainSerializer, PlainValidator, SecretBytes, SecretStr, ValidationError
from typing_extensions import TypedDict

from tests.platform.workflows.values.generated_types import TYPES
from tests.platform.workflows.values.test_data import described, read, rules, stored, taking
from tocsin import PermanentError, activity, workflow
from tocsin.workflows import testing
from tocsin.workflows.errors import DeterminismError, NotJsonError
from tocsin.workflows.history.events import Kind, json_size
from tocsin.workflows.values import data
from tocsin.workflows.values.exact_json import from_text, with_text


class Block(TypedDict):
    text: str


class Message(TypedDict):
    content: str | Iterable[Block]


class Request(BaseModel):
    messages: list[Message]


class TextBlock(BaseModel, extra="allow"):
    text: str
    kind: Literal["text"] = "text"


class Key:
    def __init__(self, text):
        self.text = text

    def __eq__(self, other):
        return isinstance(other, Key) and other.text == self.text

    __hash__ = None


StoredKey = Annotated[
    Key,
    PlainValidator(lambda key: key if isinstance(key, Key) else Key(key)),
    PlainSerializer(lambda key: key.text),
]


class OrderId(str): ...


class Cents(int): ...


@dataclass
class Entry:
    key: StoredKey
    order: OrderId


class Settings(BaseModel):
    key: StoredKey | None = None


class Login(BaseModel):
    password: SecretStr
    token: SecretBytes


CONVERSATION = [{"content": [{"text": "hello", "cache": "1h"}], "name": "Ada"}]


def sent(annotation, value):
    return read(annotation, stored(annotation, value))


def test_received_iterable_can_be_sent_twice_and_keeps_undeclared_keys():
    messages = sent(list[Message], CONVERSATION)
    assert sent(list[Message], messages) == sent(list[Message], messages) == messages == CONVERSATION


def test_next_takes_the_first_item_of_an_iterable():
    rows = sent(Iterable[int], [1, 2, 3])
    assert (next(rows), list(rows), list(rows)) == (1, [2, 3], [2, 3])


def test_iterator_in_a_model_is_not_used_up():
    request = Request(messages=[{"content": [{"text": "hello"}]}])
    received = [sent(Request, request), sent(Request, request), request]
    assert [list(item.messages[0]["content"]) for item in received * 2] == [[{"text": "hello"}]] * 6


def test_key_that_a_model_would_drop_is_refused():
    request = Request(messages=[])
    request.messages.append({"content": "hello", "name": "Ada"})
    with pytest.raises(NotJsonError, match="would arrive without 'name'"):
        stored(Request, request)


@pytest.mark.parametrize("value", [{"text": "a", "kind": "text"}, {"text": "a"}, TextBlock(text="a")])
def test_typed_dict_and_model_with_the_same_fields_stay_apart(value):
    (received,) = sent(list[Block | TextBlock], [value])
    assert (received, isinstance(received, dict)) == (value, isinstance(value, dict))


def test_chapter_of_release_0_6_reads_as_before():
    with rules(6):
        (message,) = read(list[Message], CONVERSATION)
        assert (list(message), list(message["content"]), list(message["content"])) == (
            ["content"],
            [{"text": "hello"}],
            [],
        )


@pytest.fixture
def providers(monkeypatch):
    """Provide two subclasses of one name, in two modules."""
    classes = []
    for name in ("cards", "invoices"):
        monkeypatch.setitem(sys.modules, name, module := ModuleType(name))
        module.Config = type("Config", (Settings,), {"__module__": name})
        classes.append(module.Config)
    return classes


def test_subclass_is_found_by_its_module(providers):
    cards, invoices = providers
    assert [type(sent(Settings, cls(key=Key("7")))) for cls in providers] == providers
    form = stored(Settings, cards()) | {"tocsin/module": "transfers"}
    with pytest.raises(ValueError, match=r"unknown class 'transfers\.Config'"):
        read(Settings, form)
    sys.modules["cards"].Config = invoices  # it has moved, and its old module imports it
    assert type(read(Settings, form | {"tocsin/module": "cards"})) is invoices


def test_secret_in_a_result_can_be_carried_but_not_read():
    function = taking(Login)
    form = data.pack_result(function, Login(password="swordfish", token=b"fish"), is_public=False)
    login = copy.deepcopy(data.result_of(function, form))
    assert (data.pack_result(function, login), "**********" in repr(login)) == (form, True)
    for secret in (login.password, login.token):
        with pytest.raises(PermanentError, match="read the secret in the activity"):
            secret.get_secret_value()


def test_nul_in_a_key_is_stored_exactly():
    document = with_text({"result": {"a\0": 1}})
    assert from_text({"result": {"a\ufffd": 1}, "exact": document["exact"]}) == {"result": {"a\0": 1}}


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (StoredKey, Key("7")),
        (StoredKey | None, Key("7")),
        (dict[str, list[StoredKey]], {"a": [Key("7")]}),
        (Entry, Entry(Key("7"), OrderId("8"))),
        (OrderId, OrderId("7")),
        (OrderId | Cents, Cents(7)),
        (dict[OrderId, Cents], {OrderId("7"): Cents(250)}),
    ],
)
def test_own_type_arrives(annotation, value):
    for received in (
        sent(annotation, value),
        data.result_of(taking(annotation), data.pack_result(taking(annotation), value)),
    ):
        assert (received, type(received)) == (value, type(value))
    if isinstance(value, dict) and "7" in value:
        assert [tuple(map(type, pair)) for pair in received.items()] == [(OrderId, Cents)]


class Phrase(str):
    def __new__(cls, text, language="en"):
        phrase = super().__new__(cls, text)
        phrase.language = language
        return phrase


def test_subclass_of_str_is_refused_if_it_would_lose_an_attribute():
    assert sent(Phrase, Phrase("no")).language == "en"
    with pytest.raises(NotJsonError, match="language would not arrive"):
        sent(list[Phrase], [Phrase("nein", "de")])


calls = []


@activity
def create_key() -> Key:
    calls.append("created")
    return Key("7")


@workflow
async def needs_a_key() -> str:
    try:
        await create_key()
    except NotJsonError as error:
        return str(error)
    return ""


def test_result_that_can_never_be_read_is_reported_before_the_work():
    assert "the result of create_key could not be read" in testing.run(needs_a_key).result
    assert calls == []


@dataclass
class Invoice:
    total: int


@activity
def load_invoice() -> Invoice:
    return Invoice(7)


@workflow
async def totals() -> None:
    try:
        await load_invoice()
    except Exception:
        await create_key.with_options(max_attempts=1)()
    await load_invoice()


def test_replay_names_the_type_and_the_field_of_a_result_that_it_cannot_read():
    history = testing.run(totals).history[:3]
    assert history[2].kind is Kind.ACTIVITY_ENDED
    history[2].data["result"] = {"sum": 7}
    with pytest.raises(DeterminismError, match=r"cannot be read as Invoice \(result.total: Field required"):
        testing.replay(totals, history)


@pytest.mark.slow
@settings(max_examples=150, derandomize=True, database=None, deadline=None)
@given(st.data())
def test_payload_has_the_size_and_the_copy_of_its_json(draws):
    generated = draws.draw(TYPES)
    function = taking(generated.annotation)
    try:
        value = draws.draw(generated.values)
        arguments = data.encode_arguments(function, [], {"value": value})
        result = data.encode_result(function, value, is_public=False)
    except NotJsonError, ValidationError:
        return
    for payload in (arguments, result):
        assert json_size(payload.fields, payload) == json_size(payload.fields)
    (expected,), _ = data.unpack(function, json.loads(json.dumps(arguments.fields)))
    copies = [data.take_arguments(function, arguments)[0][0] for _ in range(2)] + [
        data.take_result(function, result)
    ]
    assert list(map(described, copies)) == [described(expected)] * 3
