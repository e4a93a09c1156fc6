"""Seeded random programs that lock and fence, and the checks that each of them must pass."""
