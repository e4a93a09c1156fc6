"""Finds the classes of other libraries, without importing any of them."""

import sys


def is_instance(value: object, *classes: str) -> bool:
    """Do what `isinstance` does. A class whose module was never imported has no instances."""
    for path in classes:
        module, _, name = path.rpartition(".")
        kind = getattr(sys.modules.get(module), name, None)

        if isinstance(kind, type) and isinstance(value, kind):
            return True
    return False
