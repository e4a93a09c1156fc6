"""The tests of the harness, and the scenarios."""
