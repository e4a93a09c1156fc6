"""The Go client on Windows."""

import pytest

from conftest import CLIENTS
from drivers import ClientTests, Driver, build, drive
from machine import IS_NATIVE, Windows


@pytest.fixture(scope="module")
def driver(tmp_path_factory: pytest.TempPathFactory) -> Driver:
    program = tmp_path_factory.mktemp("go") / "driver.exe"
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("GOOS", "windows")
        patch.setenv("GOARCH", "amd64")
        build(CLIENTS / "go/dev", "go", "build", "-o", program, "./driver")
    return (program,)


class TestGo(ClientTests):
    def test_the_binary_is_found_in_the_path(self, windows: Windows, driver: Driver) -> None:
        path = {"PATH" if IS_NATIVE else "WINEPATH": windows.program.parent}

        holder = drive(windows, driver, "memory:", **path)

        assert holder.finish().json()["result"] == "held"
