"""Workflow whose value notes each encoding and decoding in its ledger."""

from __future__ import annotations

from typing import Any

from pydantic import BaseModel, field_serializer, field_validator

from tocsin import activity, workflow
from workflows.effects import Ledger


class Parcel(BaseModel):
    tag: str
    notes: list[Any]

    @field_serializer("tag")
    def _note_encoding(self, tag: str) -> str:
        Ledger(tag).add("encoded")
        return tag

    @field_validator("tag")
    @classmethod
    def _note_decoding(cls, tag: str) -> str:
        Ledger(tag).add("decoded")
        return tag


@activity
async def pack(tag: str) -> Parcel:
    return Parcel.model_construct(tag=tag, notes=[["fragile"]])


@activity
async def relabel(parcel: Parcel) -> None:
    parcel.notes[0].append("changed")


@workflow(trusted=["workflows.effects"])
async def ship(tag: str) -> list[Any]:
    parcel = await pack(tag)
    await relabel(parcel)
    parcel.notes[0].append("shipped")
    return parcel.notes
