"""What differs between operating systems. `unix` and `windows` offer the same names."""

import sys

if sys.platform == "win32":
    from . import windows as system
else:
    from . import unix as system

__all__ = ["system"]
