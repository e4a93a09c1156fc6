"""Withdraws under a fence, through each data layer of Python, Node.js and Go."""
