"""Team and role of an OpenID provider's user, from the claims of a token. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from tocsin.config.settings import Settings
from tocsin.model.access import Principal, Role
from tocsin_api.http.responses import ApiError


def name_of(claims: Mapping[str, Any]) -> str:
    """Return the name under which a user appears in the audit log."""
    return str(claims.get("email") or claims["sub"])


def matching_group(settings: Settings, claims: Mapping[str, Any]) -> str | None:
    """Return the first group of TOCSIN_OIDC_ROLES that the user is in."""
    claim = settings.oidc_groups_claim
    if claim == "email" and claims.get("email_verified") in (False, "false"):
        return None  # some providers let users enter any address
    groups = _lookup(claims, claim)
    groups = groups if isinstance(groups, list) else [groups]
    return next((group for group in settings.group_roles if group in groups), None)


def group_of(settings: Settings, claims: Mapping[str, Any]) -> str:
    """Return the group that decides the user's role. Raises ApiError `forbidden`."""
    if (group := matching_group(settings, claims)) is not None:
        return group
    claim = settings.oidc_groups_claim
    distributed = claims.get("_claim_names")
    groups = _lookup(claims, claim)
    if not groups and isinstance(distributed, dict) and claim in distributed:
        raise ApiError(
            "forbidden",
            f"{claims['sub']} is in too many groups, so the provider left them out of the token",
            fix="configure the provider to send only the groups assigned to tocsin",
        )
    cause = f": the provider sent no claim {claim!r} (TOCSIN_OIDC_GROUPS_CLAIM)" if groups is None else ""
    raise ApiError(
        "forbidden", f"{claims['sub']} is in none of the groups listed in TOCSIN_OIDC_ROLES{cause}"
    )


def member_of(settings: Settings, group: str, name: str) -> Principal:
    """Return the principal of a user in a group of TOCSIN_OIDC_ROLES."""
    team, role = settings.group_roles[group]
    is_operator = team == settings.operators and (role is Role.ADMIN or group in settings.groups_of_all_teams)
    return Principal(name=name, namespace=team, role=role, operator=is_operator)


def _lookup(claims: Mapping[str, Any], claim: str) -> Any:
    """Return a claim by its name, which may be a URL with dots, or else by a path such as `realm_access.roles`."""
    if claim in claims:
        return claims[claim]
    first, _, path = claim.partition(".")
    nested = claims.get(first)
    return _lookup(nested, path) if isinstance(nested, dict) else None
