"""The tests of the harness, and the scenes."""
