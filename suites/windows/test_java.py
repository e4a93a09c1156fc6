"""The Java client on Windows, from its jars."""

import shutil

import pytest

from drivers import ClientTests, Driver, build, copy_of, drive, runtime
from machine import Windows, spell


@pytest.fixture(scope="module")
def driver(machine: Windows, tmp_path_factory: pytest.TempPathFactory) -> Driver:
    place = tmp_path_factory.mktemp("java")
    source, modules = copy_of("java", place), ["core", "binaries/windows-x86_64"]
    (place / "windows-x86_64").mkdir()
    shutil.copy(machine.program, place / "windows-x86_64/leasehold.exe")
    options = ["-B", "-q", "-Dquick", "-Dmaven.test.skip", f"-Dleasehold.binaries={place}"]
    build(source, "mvn", *options, "-pl", ",".join(modules), "-am", "package")
    jars = [next((source / each / "target").glob("leasehold-*[0-9].jar")) for each in modules]
    tests = source / "core/src/test/java/dev/leasehold"
    files = [tests / f"{name}.java" for name in ("Driver", "Nest", "Warnings")]
    build(place, "javac", "--release", "25", "-cp", jars[0], "-d", "classes", *files)
    java = runtime("openjdk=25", "Library/lib/jvm/bin/java.exe")
    path = ";".join(map(spell, [*jars, place / "classes"]))
    return java, "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", path, "dev.leasehold.Driver"


class TestJava(ClientTests):
    def test_processes_share_one_unpacked_binary(self, windows: Windows, driver: Driver) -> None:
        driver = (driver[0], f"-Dleasehold.tmpdir={spell(windows.folder / 'bin')}", *driver[1:])

        holders = [drive(windows, driver, "memory:") for _ in range(4)]

        assert [holder.finish().json()["result"] for holder in holders] == ["held"] * 4
        assert [file.name for file in windows.folder.glob("bin/*/*")] == ["leasehold.exe"]

    def test_a_damaged_binary_is_replaced(self, windows: Windows, driver: Driver) -> None:
        driver = (driver[0], f"-Dleasehold.tmpdir={spell(windows.folder / 'bin')}", *driver[1:])
        drive(windows, driver, "memory:").finish().output()
        [file] = windows.folder.glob("bin/*/leasehold.exe")
        file.rename(windows.folder / "old.exe")  # its agent may still be running
        file.write_text("damaged")

        assert drive(windows, driver, "memory:").finish().json()["result"] == "held"

    def test_the_binary_is_found_in_its_jar(self, windows: Windows, driver: Driver) -> None:
        assert drive(windows, driver).finish().json()["result"] == "held"
