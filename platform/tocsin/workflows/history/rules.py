"""Behaviour of the engine that has changed between releases, and that a replay must reproduce.

The first event of a chapter has the number of the rules by which it was written, and a replay follows those.
A change that workflow code can observe needs a new rule with a new number. The refusal of a value does not:
the history records it (`Decisions.checked`).
"""

from __future__ import annotations

from collections.abc import Mapping
from contextvars import ContextVar
from functools import cache
from typing import Any

from tocsin.workflows.errors import NewerRulesError


class Rules:
    """Rules of one number. The comments describe the behaviour without a rule."""

    def __init__(self, number: int) -> None:
        self.number = number
        since_2 = number >= 2
        since_3 = number >= 3
        since_4 = number >= 4
        since_5 = number >= 5

        self.compares_values = since_2  # a replay compares only kind, number and name of a decision
        self.records_defaults = since_2  # a replay computes the defaults of arguments again
        self.closes_generators = since_2  # an async generator that is left early cannot await its cleanup
        self.counts_events_by_chapter = since_2  # `workflow.info().events` counts all chapters
        self.keeps_decimal_context = since_2  # `decimal` has Python's default settings
        self.delivers_on_definition = since_2  # waiting signals are delivered at the next pause of the code
        self.lets_updates_wait = since_2  # an update that arrives before its function is refused
        self.validates_once = since_2  # a replay calls the validator again, and its changes remain
        self.validates_with_update_types = since_2  # a validator gets the types of its own annotations
        self.fails_async_validation = since_2  # an async validator accepts every update

        self.checks_round_trip = since_3  # values are plain JSON, and may arrive changed
        self.limits_value_size = since_3
        self.resolves_each_annotation = since_3  # one unresolved annotation disables all others
        self.refuses_replaced_definitions = since_3  # a later function with the same name is executed
        self.refuses_async_validators = since_3  # their definition raises no error
        self.refuses_update_as_signal = since_3  # a signal with the name of an update waits
        self.keeps_message_order = since_3  # waiting signals are delivered by name, and updates after them
        self.awaits_own_update_function = since_3  # a waiting update is refused when any other is defined

        self.holds_messages_in_cleanup = since_4  # a chapter receives messages after `continue_as_new`
        self.accepts_narrowed_values = since_4  # a value that its validator narrows to a subclass is refused

        self.refuses_lost_parts = since_5  # keys such as 1 and "1", NaN, secrets or subclasses get lost
        self.tags_zero_bytes = since_5  # all `bytes` that are UTF-8 are stored as text
        self.infers_type_arguments = (
            since_5  # parts of generic records may lose their classes, or are refused
        )
        self.restores_literals = since_5  # a result's numeric key cannot be read as a `Literal`
        self.writes_json_fields = since_5  # a model with a field of pydantic's type `Json` cannot be read
        self.names_refused_value = since_5  # the error for a value without a JSON form lacks its place
        self.keeps_all_zones = since_5  # a `time` loses its zone, and so does a `datetime` of dateutil
        self.restores_enums = since_5  # an enum cannot be read in a `Literal`, or if its values are not JSON
        self.prints_frozensets = since_5  # a received frozenset prints like a set
        self.refuses_misdirected_updates = since_5  # an update with the name of a signal or a query may wait
        self.refuses_unreadable_signals = (
            since_5  # only for a TypeError or ValueError; others drop the signal
        )

        self.records_refusals = number >= 6  # a replay checks each value again, and needs the same refusals

        since_7 = number >= 7
        self.keeps_iterables = since_7  # an `Iterable` arrives as an iterator, which sending uses up
        self.keeps_undeclared_keys = since_7  # a TypedDict arrives without the keys that it does not declare
        self.names_modules = since_7  # a subclass is found by its name alone
        self.guards_masked_secrets = since_7  # a secret in a result arrives with asterisks as its value
        self.reads_own_types = since_7  # serializers apply only in models; a subclass of `str` is unreadable
        self.distinguishes_objects = since_7  # a method has one name for all subclasses and objects
        self.reseeds_at_reset = since_7  # after `reset --event`, other work gets the old run's random numbers
        self.records_draws = since_7  # in a repair, overtaking items draw each other's random numbers
        self.draws_each_gaussian = since_7  # every second `gauss` returns a number of the previous call


CURRENT_RULES = Rules(7)
UNRECORDED_VALUE_LIMIT = 4 * 1024 * 1024  # bytes of JSON in the chapters without `records_refusals`
# The rules of the chapter whose code is running; the current rules outside of workflows.
chapter_rules: ContextVar[Rules] = ContextVar("tocsin_rules", default=CURRENT_RULES)


@cache
def _numbered(number: int) -> Rules:
    if number > CURRENT_RULES.number:
        raise NewerRulesError(
            f"a later version of tocsin has written this workflow (rules {number}): upgrade this process"
        )
    return CURRENT_RULES if number == CURRENT_RULES.number else Rules(number)


def rules_of_chapter(first_event: Mapping[str, Any]) -> Rules:
    """Return the rules in the data of a chapter's first event. Rules 1 have stored no number.

    Raises NewerRulesError.
    """
    return _numbered(first_event.get("rules", 1))


def rules_of_activity(request: Mapping[str, Any]) -> Rules:
    """Return the rules of the chapter that has requested an activity's run. Rules 1 and 2 have stored no number.

    Raises NewerRulesError.
    """
    return _numbered(request.get("rules", 2))
