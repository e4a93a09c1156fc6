"""A fence on a MySQL server that may ignore CHECK constraints."""

import re
from contextlib import closing

import pytest

from builds import CLIENTS
from leasehold_lock import Fence, Held, Lost
from leasehold_lock._fence_steps import rewrite_on_mysql
from orms.bank import Bank
from orms.tellers import LOCK
from orms.tests.cases import FUNCTION_WARNING, UrlOf

# The start of the server belongs to no single test.
pytestmark = pytest.mark.timeout(func_only=True)


@pytest.mark.parametrize("character_set", ["utf8mb4", "utf16"])
def test_python_rejection_without_checks_undoes_only_the_fence_on_mariadb(
    url_of: UrlOf, held: Held, caplog: pytest.LogCaptureFixture, character_set: str
) -> None:
    bank = Bank(url_of("mariadb"))

    with bank.ignoring_checks(), closing(bank.connect()) as connection:
        cursor = connection.cursor()
        cursor.execute(f"SET character_set_connection = {character_set}")
        cursor.execute("BEGIN")
        held.fence("mysql", cursor.execute)
        held.fence("mysql", cursor.execute)
        cursor.execute("UPDATE leasehold_fence SET token = token + 1, claim = 'newer'")

        with pytest.raises(Lost):
            held.fence("mysql", cursor.execute)
        cursor.execute("COMMIT")

        assert bank.tokens()[LOCK] == held.token + 1
    assert FUNCTION_WARNING not in caplog.text


def test_the_guide_tells_whether_mariadb_enforces_checks(url_of: UrlOf) -> None:
    guide = (CLIENTS.parent / "docs/guides/fencing.md").read_text()
    (query,) = re.findall(r"```sql\n(BEGIN;.*?)```", guide, re.DOTALL)
    bank = Bank(url_of("mariadb"))
    bank.reset()

    with pytest.raises(Exception, match="a_newer_holder_has_written"):
        bank.query(*query.splitlines())

    with bank.ignoring_checks():
        before = bank.tokens()
        bank.query(*query.splitlines())
        assert bank.tokens() == before


def test_python_interrupted_rewrite_admits_no_older_holder(url_of: UrlOf) -> None:
    bank = Bank(url_of("mariadb"))
    bank.reset()
    bank.record_holder(LOCK, 8)

    bank.query(next(rewrite_on_mysql(LOCK, Fence(8, "0" * 32))))

    assert bank.tokens() == {LOCK: 7}
    with pytest.raises(Exception, match="a_newer_holder_has_written"):
        bank.record_holder(LOCK, 7)
