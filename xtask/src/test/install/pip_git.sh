# pip clones the repository, and the package's build hook compiles the binary.
unset LEASEHOLD_PROGRAM LEASEHOLD_AGENT LEASEHOLD_NO_BINARY LEASEHOLD_WHEEL_PROGRAM
python3 -m venv fresh
fresh/bin/pip install --quiet --no-cache-dir "git+$SOURCE#subdirectory=clients/python"
grep -q '^Tag: py3-none-\(linux\|macosx\)_' fresh/lib/*/site-packages/leasehold_lock-*.dist-info/WHEEL
fresh/bin/leasehold --version
PATH=/nowhere fresh/bin/python - <<'END'
import leasehold_lock

with leasehold_lock.connect("memory:").lock("x") as held:
    held.check()
    print("token", held.token)
END
