"""The listeners behind `LeaseholdInstrumentor`."""

SCOPE = "leasehold"

ERRORS = ("unavailable", "config", "permission", "unsupported", "lost", "deadlock", "other")
"""The causes of a failed attempt that are not part of normal operation."""
