"""The conformance suite for clients of `leasehold agent`. See README.md in this directory."""
