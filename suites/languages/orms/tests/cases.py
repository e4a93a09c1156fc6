"""Chooses the layers and servers of a test."""

from collections.abc import Callable

import pytest

from orms.layers import LAYERS, Layer

FUNCTION_WARNING = "the function that was passed to"
"""How each client begins a warning about the function of a fence."""

UrlOf = Callable[[str], str]


def cases(condition: Callable[[Layer, str], bool] = lambda *_: True) -> pytest.MarkDecorator:
    """Run a test for each layer and server that meet a condition."""
    chosen = [
        pytest.param(
            (layer, server),
            id=f"{layer.language}-{layer.name}-{server}",
            marks=[] if server in layer.short_servers else [pytest.mark.long],
        )
        for layer in LAYERS
        for server in layer.servers
        if condition(layer, server)
    ]
    return pytest.mark.parametrize("case", chosen)
