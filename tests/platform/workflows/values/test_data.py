"""Arguments and results arrive equal and with their types, or are refused by their sender."""

from __future__ import annotations

import dataclasses
import json
import math
import os
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import TYPE_CHECKING, Annotated, Any, Generic, Literal, TypeVar
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pydantic
import pytest
import pytz
from dateutil import tz
from hypothesis import assume, event, given, settings
from hypothesis import strategies as st
from pydantic import (
    AfterValidator,
    AwareDatetime,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    FutureDate,
    Json,
    PlainSerializer,
    SecretStr,
    StrictInt,
    ValidationError,
    computed_field,
)

from tests.platform.workflows.values.generated_types import TYPES, Colour, Size
from tocsin import activity, json_body, workflow
from tocsin.model.parameters import VALUE
from tocsin.workflows.errors import NotJsonError
from tocsin.workflows.history.events import Kind
from tocsin.workflows.history.rules import Rules, chapter_rules
from tocsin.workflows.testing import run, start
from tocsin.workflows.values import data

if TYPE_CHECKING:
    from fractions import Fraction

T = TypeVar("T")
BERLIN = datetime(2026, 3, 1, 10, tzinfo=ZoneInfo("Europe/Berlin"))


def taking(annotation: Any) -> Callable[..., Any]:
    """Return a closure whose parameter and result have this annotation."""

    def echo(value: Any) -> Any: ...

    echo.__annotations__ = {"value": annotation, "return": annotation}
    return echo


def stored(annotation: Any, value: Any) -> Any:
    return json.loads(json.dumps(data.pack(taking(annotation), [value], {})["args"][0]))


def read(annotation: Any, form: Any) -> Any:
    return data.unpack(taking(annotation), {"args": [form]})[0][0]


@contextmanager
def rules(number: int) -> Iterator[None]:
    token = chapter_rules.set(Rules(number))
    try:
        yield
    finally:
        chapter_rules.reset(token)


def described(value: Any, *, is_public: bool = False) -> Any:
    """Return all that code can observe of a value; of a public result, without zones, unset and excluded fields."""

    def part(inner: Any) -> Any:
        return described(inner, is_public=is_public)

    if isinstance(value, BaseModel):
        fields = type(value).model_fields
        hidden = {name for name, field in fields.items() if field.exclude}
        shown = {name: part(inner) for name, inner in value if not (is_public and name in hidden)}
        return type(value), shown, is_public or sorted(value.model_fields_set - hidden)
    if dataclasses.is_dataclass(value):
        return type(value), {name: part(inner) for name, inner in vars(value).items()}
    if isinstance(value, dict):
        return dict, [(part(key), part(inner)) for key, inner in value.items()]
    if isinstance(value, set | frozenset):
        return isinstance(value, set), sorted(repr(part(member)) for member in value)
    if isinstance(value, list | tuple | deque):
        return type(value), list(map(part, value))
    if isinstance(value, datetime):
        return datetime, value.isoformat(), is_public or getattr(value.tzinfo, "key", None)
    return type(value), repr(value)


@pytest.mark.slow
@settings(max_examples=int(os.environ.get("TYPE_EXAMPLES", "150")), derandomize=True, database=None)
@given(st.data())
def test_values_of_generated_types_arrive_unchanged_or_are_refused(draws: st.DataObject) -> None:
    generated = draws.draw(TYPES)
    try:
        value = draws.draw(generated.values)
    except ValidationError:  # a strict model does not accept all values of its fields' types
        assume(False)
    function = taking(generated.annotation)
    for place in ("argument", "result", "public result"):
        is_public = place == "public result"
        try:
            if place == "argument":
                received = read(generated.annotation, stored(generated.annotation, value))
            else:
                form = data.pack_result(function, value, is_public=is_public)
                received = data.result_of(function, json.loads(json.dumps(form)))
        except NotJsonError:
            event(f"{place} refused")
            assert generated.may_be_refused
        else:
            assert described(received, is_public=is_public) == described(value, is_public=is_public), place


@dataclass
class Payment:
    cents: int


@dataclass
class CardPayment(Payment):
    card: str


@dataclass
class Refund:
    cents: int


@dataclass
class Box(Generic[T]):
    content: T


class Invoice(BaseModel):
    cents: int = Field(0, serialization_alias="amountCents")


class Hidden(BaseModel):
    cents: int = Field(0, exclude=True)


class Patch(BaseModel):
    kind: Literal["patch"] = "patch"
    id: UUID = Field(default_factory=uuid4)
    name: str | None = None
    email: str | None = None


class Strict(BaseModel):
    model_config = ConfigDict(strict=True, extra="forbid")
    due: date

    @computed_field
    def year(self) -> int:
        return self.due.year


class Scaled(BaseModel):
    cents: Annotated[int, AfterValidator(lambda euros: 100 * euros)]


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Payment, CardPayment(5, "visa")),
        (list[Payment | Refund], [Payment(5), Refund(5)]),
        (Invoice, Invoice(cents=250)),
        (Strict, Strict(due=date(2027, 1, 2))),
        (date | str, date(2026, 3, 1)),
        (UUID | str, UUID(int=7)),
        (AwareDatetime, BERLIN),
        (Box[datetime], Box(BERLIN)),
        (dict[tuple[int, int], str], {(1, 2): "a"}),
        (dict[Size, str], {Size.SMALL: "a"}),
        (bytes, b"\xff"),
    ],
)
def test_value_that_plain_json_would_change_arrives_unchanged(annotation: Any, value: Any) -> None:
    assert described(read(annotation, stored(annotation, value))) == described(value)


def test_unset_fields_stay_unset_and_computed_defaults_are_stored() -> None:
    patch = Patch(name=None)
    assert stored(Patch, patch) == {"kind": "patch", "id": str(patch.id), "name": None}
    assert "email" not in read(Patch, stored(Patch, patch)).model_dump(exclude_unset=True)


@pytest.mark.parametrize(
    ("annotation", "value", "error"),
    [
        (list[Hidden], [Hidden(cents=250)], r"argument value\[0\].cents has exclude=True"),
        (Scaled, Scaled(cents=2), "argument value.cents is 200, but would arrive as 20000: change"),
        (list[int], ["seven"], "argument value.0: Input should be a valid integer"),
        (list[int], iter(["seven"]), "argument value.0: Input should be a valid integer"),
    ],
)
def test_value_that_cannot_arrive_is_refused_at_the_call(annotation: Any, value: Any, error: str) -> None:
    with pytest.raises(NotJsonError, match=error):
        stored(annotation, value)


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (Payment, {"cents": "5"}, Payment(5)),
        (Payment, Refund(5), Payment(5)),
        (Any, CardPayment(5, "visa"), {"cents": 5, "card": "visa"}),
        (dict[str, Any], {"sum": Decimal("1.50"), "at": (1, 2)}, {"sum": "1.50", "at": [1, 2]}),
        (dict[str, int], defaultdict(int, a=1), {"a": 1}),
        (list[str], (UUID(int=7), Colour.RED), [str(UUID(int=7)), "red"]),
        (Sequence[float], (1, 2), [1.0, 2.0]),
        (Annotated[list[int], AfterValidator(sorted)], [2, 1], [1, 2]),
        (datetime, datetime(2026, 3, 1, tzinfo=UTC), datetime(2026, 3, 1, tzinfo=UTC)),
    ],
)
def test_deliberate_conversions_are_stored_as_plain_json(annotation: Any, value: Any, expected: Any) -> None:
    assert stored(annotation, value) == data.to_json(value)
    assert read(annotation, stored(annotation, value)) == expected


@dataclass
class LargePayment(Payment): ...


def narrow(payment: Payment) -> Payment:
    return LargePayment(payment.cents) if payment.cents > 100 else payment


def read_as_large(value: Any) -> Any:
    return LargePayment(**value) if isinstance(value, dict) else value


NarrowedPayment = Annotated[Payment, AfterValidator(narrow)]


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (NarrowedPayment, Payment(500), LargePayment(500)),
        (list[NarrowedPayment | Refund], [Refund(500), Payment(500)], [Refund(500), LargePayment(500)]),
        (Box[NarrowedPayment], Box(Payment(500)), Box(LargePayment(500))),
        (LargePayment | Payment, Payment(500), Payment(500)),
        (Annotated[Payment, BeforeValidator(read_as_large)], Payment(500), Payment(500)),
    ],
)
def test_record_arrives_as_a_subclass_only_if_its_validator_narrows_it(
    annotation: Any, value: Any, expected: Any
) -> None:
    assert read(annotation, stored(annotation, value)) == expected
    function = taking(annotation)
    assert data.result_of(function, data.pack_result(function, value)) == expected


def test_check_that_depends_on_the_time_is_left_to_the_receiver() -> None:
    """A replay repeats the call when the date is no longer in the future."""
    assert stored(FutureDate, date(2020, 1, 1)) == "2020-01-01"


def test_result_of_a_workflow_keeps_its_json_fields() -> None:
    for value in (Invoice(cents=250), Hidden(cents=250), Patch(), Strict(due=date(2027, 1, 2))):
        assert data.pack_result(taking(type(value)), value).items() >= data.to_json(value).items()
    assert data.pack_result(taking(datetime), BERLIN) == "2026-03-01T10:00:00+01:00"
    assert data.pack_result(taking(None), [1]) == [1]


@pytest.mark.parametrize(
    ("annotation", "form", "error"),
    [
        (Payment, {"tocsin/class": "Refund", "cents": 5}, "unknown class 'Refund' for Payment"),
        (Payment, {"tocsin/class": "CardPayment", "cents": "x", "card": ""}, "valid integer"),
        (
            datetime,
            {"tocsin/class": "datetime", "tocsin/value": "2026-03-01[No/Zone]"},
            "not a valid datetime",
        ),
        (bytes, {"tocsin/class": "bytes", "tocsin/value": 7}, "not a valid bytes"),
        (StrictInt, "7", "valid integer"),
    ],
)
def test_invalid_stored_value_is_reported(annotation: Any, form: Any, error: str) -> None:
    with pytest.raises(ValueError, match=error):
        read(annotation, form)


@activity
def doubled(amount: Decimal, share: Fraction | None = None) -> str:
    return str(amount * 2)


def test_unresolved_annotation_affects_only_its_own_parameter() -> None:
    @workflow
    async def doubles(with_share: bool) -> str:
        return await doubled(Decimal("12.50"), Decimal(1) if with_share else None)  # type: ignore[arg-type]

    assert run(doubles, False).result == "25.00"
    assert "argument share would arrive as plain JSON" in (error := str(run(doubles, True).error))
    assert "name 'Fraction' is not defined" in error


def test_keys_with_the_same_text_lose_no_item() -> None:
    value = {1: "a", "1": "b"}
    with pytest.raises(NotJsonError, match="two keys of a dict"):
        stored(Any, [{"counts": value}])
    assert stored(Any, {1: "a", "2": "b"}) == {"1": "a", "2": "b"}
    assert read(dict[int | str, str], stored(dict[int | str, str], value)) == value
    with rules(4):
        assert stored(Any, value) == {"1": "b"}


@dataclass
class Tally:
    counts: dict[int | str, str]


class Report(BaseModel):
    tally: Tally
    parent: Any = Field(None, exclude=True)


def test_keys_with_the_same_text_lose_no_item_inside_a_record() -> None:
    tally = Tally({1: "a", "1": "b"})
    for value in (tally, Report(tally=tally), defaultdict(list, rows=[tally.counts])):
        with pytest.raises(NotJsonError, match="two keys of a dict"):
            data.to_json(value)
    assert read(Tally, stored(Tally, tally)) == tally


class Annotations(BaseModel):
    meta: dict[str, Any]


@pytest.mark.parametrize(
    ("part", "reason", "formerly"),
    [
        (float("inf"), "inf would arrive as None", None),
        ([float("nan")], "nan would arrive as None", [None]),
        ({1: "a", "1": "b"}, "two keys of a dict", {"1": "b"}),
    ],
)
def test_any_inside_an_annotation_loses_no_part(part: Any, reason: str, formerly: Any) -> None:
    value = Annotations(meta={"n": part})
    with pytest.raises(NotJsonError, match=rf"\.meta.*{reason}"):
        stored(Annotations, value)
    for annotation, sent in ((Any, value), (list[Any], [value]), (dict[str, Any], value.meta)):
        with pytest.raises(NotJsonError):
            stored(annotation, sent)
        with pytest.raises(NotJsonError):
            data.pack_result(taking(annotation), sent)
    with rules(4):
        assert stored(Annotations, value) == {"meta": {"n": formerly}}


class Extensible(BaseModel, extra="allow"):
    members: frozenset[Any] = frozenset()
    recent: deque[Any] | None = None


@pytest.mark.parametrize(
    ("part", "reason"), [(math.nan, "nan|Out of range"), (SecretStr("key"), "SecretStr")]
)
@pytest.mark.parametrize("field", ["members", "recent", "extra"])
@pytest.mark.parametrize("annotation", [Any, Extensible])
def test_no_container_hides_a_lost_part(annotation: Any, field: str, part: Any, reason: str) -> None:
    value = Extensible(**{field: (part,)})
    with pytest.raises(NotJsonError, match=reason):
        stored(annotation, value)


@dataclass
class SignedTally(Tally):
    signer: str = ""


@pytest.mark.parametrize(
    ("key_type", "key"), [(Any, 1), (Any, date(2026, 3, 1)), (int, "1"), (UUID, str(UUID(int=1)))]
)
def test_value_under_a_converted_key_keeps_its_class(key_type: Any, key: Any) -> None:
    annotation, tally = dict[key_type, Tally], SignedTally({}, "ops")
    assert list(read(annotation, stored(annotation, {key: tally})).values()) == [tally]
    function = taking(annotation)
    assert list(data.result_of(function, data.pack_result(function, {key: tally})).values()) == [tally]
    with rules(4):
        assert list(read(annotation, stored(annotation, {key: tally})).values()) == [Tally({})]


class Page(BaseModel, Generic[T]):
    items: list[T]


def test_converted_value_loses_no_subclass() -> None:
    signed, plain = SignedTally({}, "ops"), Tally({})
    as_dict, as_page = {"items": [plain, signed]}, Page[SignedTally](items=[signed])
    with pytest.raises(NotJsonError, match="its SignedTally would arrive as a Tally"):
        stored(Page[Tally], as_dict)
    assert read(Page[Tally], stored(Page[Tally], as_page)).items == [signed]
    for value in (as_dict, as_page):
        with rules(4):
            assert read(Page[Tally], stored(Page[Tally], value)).items[-1] == plain
    assert read(Page[Tally], stored(Page[Tally], {"items": [plain, plain]})).items == [plain, plain]


def arrivals(annotation: Any, value: Any) -> list[Any]:
    """Return a value as it arrives in an argument, an activity's result and a workflow's result."""
    function = taking(annotation)
    forms = [data.pack_result(function, value, is_public=is_public) for is_public in (False, True)]
    results = [data.result_of(function, json.loads(json.dumps(form))) for form in forms]
    return [read(annotation, stored(annotation, value)), *results]


@pytest.mark.parametrize(
    ("item_type", "item"),
    [(Patch, Patch(kind="patch", id=UUID(int=7))), (Tally, SignedTally({}, "ops")), (bytes, b"\xff")],
)
def test_generic_model_needs_no_type_arguments_at_its_creation(item_type: Any, item: Any) -> None:
    value, expected = Page(items=[item]), Page[item_type](items=[item])
    assert arrivals(Page[item_type], value) == [expected] * 3
    assert described(arrivals(list[Page[item_type] | None], [value])[0]) == described([expected])
    with rules(4), pytest.raises(NotJsonError):
        stored(Page[item_type], value)


@pytest.mark.parametrize("payment", [Payment(5), CardPayment(5, "visa")])
def test_result_with_literal_numbers_as_keys_is_a_readable_json_object(payment: Payment) -> None:
    annotation, value = list[dict[Literal[-1, 2], Payment]], [{-1: payment}]
    assert arrivals(annotation, value) == [value] * 3
    assert data.pack_result(taking(annotation), value)[0]["-1"]["cents"] == 5
    with rules(4), pytest.raises(ValueError, match="should be -1 or 2"):
        arrivals(annotation, value)


def test_text_key_that_looks_like_a_number_stays_a_text() -> None:
    value = {"7": CardPayment(5, "visa")}
    for key_type in (int | Annotated[str, AfterValidator(str.strip)], Literal[7] | str):
        assert arrivals(dict[key_type, Payment], value) == [value] * 3


class Webhook(BaseModel):
    days: Json[list[date]]
    body: Json
    counts: Json[list[int]] | None


@pytest.mark.parametrize(("body", "counts"), [('{"a": 1}', "[1]"), ('"7"', None), ("null", None)])
def test_field_that_parses_json_arrives_unchanged(body: str, counts: str | None) -> None:
    value = Webhook(days='["2027-01-02"]', body=body, counts=counts)
    assert arrivals(Webhook, value) == [value] * 3
    assert data.pack_result(taking(Webhook), value)["days"] == ["2027-01-02"]
    with rules(4), pytest.raises(NotJsonError, match="JSON input should be string"):
        stored(Webhook, value)


class Receipt(BaseModel):
    options: Json[Extensible] | None = None
    days: list[Json[date]] = []
    body: Json = None
    payment: Json[Payment] | Payment | None = None


@pytest.mark.parametrize(
    "fields",
    [{"options": "{}"}, {"days": ['"2027-01-02"']}, {"body": '"12"'}, {"payment": CardPayment(5, "visa")}],
)
def test_parsed_json_keeps_its_types_and_unset_fields(fields: dict[str, Any]) -> None:
    value = Receipt(**fields)
    assert described(arrivals(Receipt, value)[:2]) == described([value] * 2)


P = TypeVar("P", bound=Payment)
CARD, DAY = CardPayment(5, "visa"), date(2027, 1, 2)


class Envelope(BaseModel, Generic[P]):
    payment: P


class NumberedPage(Page[T], Generic[T]):
    number: int


@dataclass
class LabelledBox(Box[T]):
    label: str = ""


@dataclass
class Calendar(Box[dict[str, list[date]]], Generic[T]):
    owner: T


@pydantic.dataclasses.dataclass
class CheckedBox(Generic[T]):
    content: T


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (P, CARD),
        (Envelope, Envelope(payment=CARD)),
        (Box[Payment], LabelledBox(CARD)),
        (Box[date], LabelledBox(DAY)),
        (Box, Calendar({"closed": [DAY]}, "ops")),
        (CheckedBox[Payment], CheckedBox(CARD)),
        (Page[str] | Page[date], Page(items=[DAY])),
    ],
)
def test_value_for_a_type_variable_keeps_its_class(annotation: Any, value: Any) -> None:
    assert arrivals(annotation, value) == [value] * 3
    signal_of_a_new_client = stored(annotation, value)
    with rules(4):
        assert read(annotation, stored(annotation, value)) != value
        assert read(annotation, signal_of_a_new_client) == value


def test_json_in_a_generic_field_has_no_tags_that_the_previous_release_would_keep() -> None:
    assert stored(Box[dict[str, list[int]]], LabelledBox({"a": [1]}))[VALUE]["content"] == {"a": [1]}


@pytest.mark.parametrize(
    ("annotation", "value", "error"),
    [
        (Page[int], NumberedPage[int](items=[], number=2), "its NumberedPage would arrive as a Page"),
        (list[BaseModel], [Patch()], r"value\[0\] is annotated as BaseModel"),
    ],
)
def test_model_whose_class_the_receiver_cannot_find_is_refused(
    annotation: Any, value: Any, error: str
) -> None:
    with pytest.raises(NotJsonError, match=error):
        stored(annotation, value)
    with rules(4):
        assert stored(annotation, value) == data.to_json(value)


class Method(Enum):
    CARD = "card"
    CASH = "cash"


class ByCard(BaseModel):
    method: Literal[Method.CARD] = Method.CARD


class InCash(BaseModel):
    method: Literal[Method.CASH] = Method.CASH


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Literal[Method.CARD], Method.CARD),
        (dict[Literal[Method.CARD], int], {Method.CARD: 1}),
        (Annotated[ByCard | InCash, Field(discriminator="method")], InCash()),
    ],
)
def test_member_of_an_enum_in_a_literal_arrives(annotation: Any, value: Any) -> None:
    assert arrivals(annotation, value) == [value] * 3
    result, plain = data.pack_result(taking(annotation), value), data.to_json(value)
    assert result.items() >= plain.items() if isinstance(value, BaseModel) else result == plain


class Rate(Enum):
    FULL = Decimal("0.19")
    PAIR = (1, 2)
    NONE = 0


class Taxed(BaseModel):
    rate: Rate


@pytest.mark.parametrize("rate", Rate)
def test_member_of_an_enum_arrives_if_its_value_is_not_json(rate: Rate) -> None:
    for annotation, value in ((Rate, rate), (list[Rate | None], [rate, None]), (Taxed, Taxed(rate=rate))):
        assert arrivals(annotation, value) == [value] * 3
    assert read(Rate | str, stored(Rate | str, rate)) is rate
    assert data.pack_result(taking(Rate), rate) == data.to_json(rate)


def test_members_of_a_large_enum_are_not_encoded_again_for_each_value() -> None:
    encoded: list[int] = []
    code = Annotated[int, PlainSerializer(lambda number: encoded.append(number) or number)]
    details = pydantic.create_model("Details", __config__=ConfigDict(frozen=True), code=(code, ...))
    country = Enum("Country", {f"C{number}": details(code=number) for number in range(50)})
    value = [country.C49] * 20
    read(list[country], stored(list[country], value[:1]))
    encoded.clear()
    assert read(list[country], stored(list[country], value)) == value
    assert set(encoded) == {49}


class Tree(BaseModel, Generic[T]):
    value: T
    children: list[Tree[T]] = []


@pytest.mark.parametrize(("item_type", "item"), [(datetime, BERLIN), (Tally, SignedTally({}, "ops"))])
def test_values_in_a_recursive_generic_model_arrive_unchanged(item_type: Any, item: Any) -> None:
    tree = Tree[item_type](value=item, children=[Tree[item_type](value=item)])
    assert described(read(Tree[item_type], stored(Tree[item_type], tree))) == described(tree)


@pytest.mark.parametrize("zone", [ZoneInfo, tz.gettz, pytz.timezone])
def test_time_of_day_keeps_its_zone(zone: Any) -> None:
    value = time(9, tzinfo=zone("Europe/Berlin"))
    assert repr(read(time, stored(time, value))) == repr(time(9, tzinfo=ZoneInfo("Europe/Berlin")))
    assert data.pack_result(taking(time), value) == "09:00:00"
    with rules(4):
        assert stored(time, value) == "09:00:00"


def test_time_of_day_without_an_offset_or_a_known_zone_is_refused() -> None:
    with pytest.raises(NotJsonError, match=r"is '09:00:00\[tzstr\]', but would arrive as '09:00:00'"):
        stored(time, time(9, tzinfo=tz.tzstr("EST5EDT")))
    assert stored(time, time(9, tzinfo=UTC)) == "09:00:00Z"


@pytest.mark.parametrize(
    "value",
    [
        datetime(2026, 1, 1, 9, tzinfo=tz.gettz("Europe/Berlin")),
        datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=tz.gettz("Europe/Berlin")),
        pytz.timezone("Europe/Berlin").localize(datetime.fromisoformat("2026-01-01T09:00")),
        datetime(2026, 1, 1, 9, tzinfo=tz.tzutc()),
    ],
)
def test_datetime_of_another_library_calculates_as_it_does_for_its_sender(value: datetime) -> None:
    received, later = read(datetime, stored(datetime, value)), timedelta(days=200)
    assert received.isoformat() == value.isoformat()
    assert (received + later).isoformat() == (value + later).isoformat()


def test_frozenset_prints_as_one() -> None:
    assert [repr(read(frozenset[int], form)) for form in ([], [2, 1])] == ["frozenset()", "frozenset({1, 2})"]
    with rules(4):
        assert repr(read(frozenset[int], [2, 1])) == "{1, 2}"


class Labels(BaseModel):
    names: Annotated[list[str], BeforeValidator(lambda text: text.split(","))]


@activity
def load_labels() -> Labels:
    return Labels(names="a,b")


def test_any_exception_of_a_validator_reaches_the_caller_of_an_activity() -> None:
    @workflow
    async def loads_labels() -> None:
        await load_labels()

    assert "its result cannot be read: AttributeError: 'list' object" in str(run(loads_labels).error)


def test_any_exception_of_a_validator_refuses_a_signal() -> None:
    @workflow
    async def collects_labels() -> list[str]:
        names: list[str] = []

        @workflow.signal
        def add(labels: Labels) -> None:
            names.extend(labels.names)

        await workflow.until(lambda: bool(names))
        return names

    flow = start(collects_labels)
    flow.signal("add", {"names": 7})
    assert flow.history[-1].kind is Kind.REFUSED
    assert flow.history[-1].data["error"].startswith("AttributeError")
    flow.signal("add", {"names": "a,b"})
    assert flow.result == ["a", "b"]


@pytest.mark.parametrize("annotation", [Any, Payment])
def test_refusal_of_an_undeclared_value_names_its_place(annotation: Any) -> None:
    value = {"cents": math.nan}
    with pytest.raises(NotJsonError, match=r"^argument value: \{'cents': nan\} is not valid JSON"):
        stored(annotation, value)
    with pytest.raises(NotJsonError, match=r"^the result: \{"):
        data.pack_result(taking(annotation), value)
    with rules(4), pytest.raises(NotJsonError, match=r"^\{"):
        stored(annotation, value)


def test_zero_byte_is_stored_in_a_form_that_the_api_accepts() -> None:
    form = json_body.loads(json.dumps(stored(list[bytes], [b"a\0"])).encode())
    assert read(list[bytes], form) == [b"a\0"]
    with rules(4):
        assert stored(bytes, b"a\0") == "a\0"


class Measurement(BaseModel):
    ratio: Annotated[float, PlainSerializer(str, when_used="json")] = math.inf
    mean: Annotated[float, PlainSerializer(lambda _: None)] = math.nan
    cache: Any = Field(default={1: math.nan, "1": None}, exclude=True)
    note: str | None = None


def test_model_may_exclude_or_serialize_what_json_would_lose() -> None:
    assert stored(Any, Measurement()) == {"ratio": "inf", "mean": None, "note": None}


class Series(BaseModel):
    points: dict[str, list[float]]


def test_refusal_of_infinity_names_its_field() -> None:
    value = Series(points={"a": [1, math.inf]})
    with pytest.raises(NotJsonError, match=r"^argument value\.points\[…\]\[1\]: inf is not valid JSON"):
        stored(Series, value)
    with rules(4), pytest.raises(NotJsonError, match=r"^inf is not valid JSON"):
        stored(Series, value)


def test_excluded_field_may_refer_to_its_own_record() -> None:
    report = Report(tally=Tally({1: "a", "2": "b"}))
    report.parent = report
    assert stored(Any, report) == {"tally": {"counts": {"1": "a", "2": "b"}}}


def test_chapters_of_earlier_releases_write_and_read_as_before() -> None:
    with rules(2):
        for value in (CardPayment(5, "visa"), Invoice(cents=250), Hidden(cents=250), Patch(), BERLIN):
            assert (
                stored(type(value), value)
                == data.pack_result(taking(type(value)), value)
                == data.to_json(value)
            )
        assert data.unpack(doubled.function, {"args": ["12.50"]}) == (["12.50"], {})
        with pytest.raises(NotJsonError, match="contains a Refund, which would arrive as a Payment"):
            stored(Payment | Refund, Refund(5))
        with pytest.raises(ValueError, match="valid date"):
            read(Strict, {"due": "2027-01-02"})
    assert read(Strict, {"due": "2027-01-02"}) == Strict(due=date(2027, 1, 2))
