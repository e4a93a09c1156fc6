"""A process tree that ignores polite requests to exit: `tree.py PORT [leaf]`.

Each process keeps a connection to PORT, whose end shows that the process is gone.
"""

import signal
import socket
import subprocess
import sys

assert sys.platform == "win32"

for number in (signal.SIGINT, signal.SIGBREAK):
    signal.signal(number, signal.SIG_IGN)
if "leaf" not in sys.argv:
    # The shell exits at once, so the leaf is an orphan, and has another console.
    leaf = ["cmd", "/c", "start", "/b", "", sys.executable, "-IS", *sys.argv, "leaf"]
    null = subprocess.DEVNULL
    flags = subprocess.CREATE_NO_WINDOW | subprocess.CREATE_NEW_PROCESS_GROUP
    subprocess.run(leaf, stdin=null, stdout=null, stderr=null, creationflags=flags, check=True)
socket.create_connection(("127.0.0.1", int(sys.argv[1]))).recv(1)
