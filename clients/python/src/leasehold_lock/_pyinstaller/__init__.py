"""The hook that PyInstaller finds through the entry point `pyinstaller40`."""

import os


def hook_dirs() -> list[str]:
    """Return the directory of the hook."""
    return [os.path.dirname(__file__)]
