"""The traffic test: the same requests through this build, the last release and a polled lock."""
