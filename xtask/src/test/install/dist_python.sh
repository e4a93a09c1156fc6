python3 -m venv fresh
PATH=$PWD/fresh/bin:$PATH
install_as_printed python
PATH=/nowhere fresh/bin/python - <<'END'
import leasehold_lock

with leasehold_lock.connect("memory:").lock("x") as held:
    print("token", held.token)
END
