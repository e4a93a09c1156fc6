"""Programs that follow the manual of the last release keep fencing."""

import subprocess

import pytest

from orms.bank import Bank
from orms.tellers import Programs
from orms.tests.cases import UrlOf

# The builds belong to no single test, and may have to download their dependencies.
pytestmark = pytest.mark.timeout(func_only=True)


@pytest.mark.parametrize("language", ["node", "go"])
def test_a_program_of_the_last_release_still_fences(
    language: str, url_of: UrlOf, programs: Programs
) -> None:
    urls = [url_of("postgres"), url_of("mariadb")]
    for url in urls:
        Bank(url).query("DROP TABLE IF EXISTS leasehold_fence")

    assert subprocess.run([*programs.compatibility_test(language), *urls]).returncode == 0
