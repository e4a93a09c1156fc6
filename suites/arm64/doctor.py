"""Reads the findings of `leasehold doctor` in a guest."""

import json

from .guest import Guest


def passed_checks(guest: Guest) -> set[str]:
    """Return the IDs of the checks that found nothing wrong."""
    report = json.loads(guest.run("leasehold doctor --json 2> /dev/null").output)
    return {check["id"] for check in report["checks"] if check["severity"] == "ok"}
