"""What the tests of the Python client share with those in `languages`."""
