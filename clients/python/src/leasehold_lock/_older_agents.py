"""Derives from an older agent's text what a newer one reports as a value.

No other module may depend on the wording of a message.
"""

from __future__ import annotations

import re
from typing import Any

_UNKNOWN_FIELD = re.compile("unknown field(?: `([^`]*)`)?")

_REASONS = {
    "max_hold": "max_hold",
    "stopped": "stopped",
    "silent": "silence",
    "revoked": "revoked",
    "no longer has": "store",
    "no renewal": "expired",
    "ran out": "ended",
}
"""Version 1 gives the reason for a loss only as text, with one of these phrases."""


def with_code(response: dict[str, Any]) -> dict[str, Any]:
    """Return an error response with the `code` that agents up to 0.10.0 leave out."""
    if response.get("code"):
        return response
    return {**response, **_derive_code(response["error"], str(response.get("message", "")))}


def _derive_code(kind: str, text: str) -> dict[str, str]:
    if kind == "permission":
        if "no permission" in text:
            return {"code": "no_permission"}
        if "the URL has none" in text:
            return {"code": "password_missing"}
        return {}

    if "key of another kind" in text:
        return {"code": "wrong_key_type"}
    if unknown := _UNKNOWN_FIELD.search(text):
        return {"code": "unknown_field", "field": unknown[1] or ""}
    if "unknown variant" in text:
        return {"code": "unknown_op"}
    # Version 1 knows `shared` only for a single name.
    if "several locks at once are mutexes" in text:
        return {"code": "unknown_field", "field": "shared"}
    return {}


def derive_reason(why: str) -> str:
    """Return the reason of a `lost` message that has only a text."""
    for phrase, reason in _REASONS.items():
        if phrase in why:
            return reason
    return "other"
