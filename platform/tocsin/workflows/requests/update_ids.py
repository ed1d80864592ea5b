"""Errors for an update whose ID the workflow has received before."""

from __future__ import annotations

from tocsin.errors import InvalidError, Problem


def reused(update_id: str, earlier_name: str) -> InvalidError:
    """Return the error for the ID of an update with another name."""
    detail = f"the ID {update_id} belongs to the update {earlier_name}"
    fix = "give each update its own ID"
    return InvalidError([Problem(pointer="#", code="update_id_reused", detail=detail, fix=fix)])


def undone(update_id: str) -> InvalidError:
    """Return the error for the ID of an update that a failed attempt has received."""
    detail = (
        f"the attempt that received the update {update_id} has failed, and the next one lacks its changes"
    )
    fix = "send the update with a new ID if it must be executed again"
    return InvalidError([Problem(pointer="#", code="update_undone", detail=detail, fix=fix)])
