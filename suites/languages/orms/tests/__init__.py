"""The tests of the data layers. They run in one process, which starts each server once."""
