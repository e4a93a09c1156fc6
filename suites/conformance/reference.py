"""A small client and its driver, with bugs that can be switched on: `reference.py [BUG …]`.

Without a bug it passes every scenario. Each `bug(…)` marks a mistake that a real client could make.

The `Driver` reads the suite's commands from stdin, and performs them with the `Client`. That talks
to `leasehold agent`, which renews the locks (docs/internals/protocol.md). The agent's `for_ms` says
how long a lock is guaranteed, counted from when the request was sent. The client learns later
deadlines by sending `check`.

To read the correct client, take each `bug(…)` as false.
"""

import gc
import json
import os
import socket
import subprocess
import sys
import threading
import time
import warnings
from collections.abc import Callable
from contextlib import suppress
from typing import Any

Message = dict[str, Any]

bug = frozenset(sys.argv[1:]).__contains__

ENDED = "the connection to the agent has ended"


def now() -> float:
    """Return the seconds of a clock that includes suspend."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def spawn(work: Callable[..., object], *arguments: object) -> None:
    """Run a function in a new thread."""
    threading.Thread(target=work, args=arguments, daemon=True).start()


class Refusal(Exception):
    """A result other than success. The arguments are its name and its reason."""


class Request:
    """A request to the agent. `on_answer` runs in the reader thread, before `done` is set."""

    def __init__(self, number: int, on_answer: Callable[[Request], None] | None) -> None:
        self.id, self.sent, self.on_answer = number, now(), on_answer
        self.answer: Message = {"error": "unavailable", "message": "the agent is gone"}
        self.done = threading.Event()


class Connection:
    """The one connection of a process, to a shared agent or to its own."""

    def __init__(self) -> None:
        self.pid, self.is_open = os.getpid(), True
        self.instance = ""
        """Identifies the agent's process, so that another agent can check that it has exited."""
        self.holds: dict[int, Hold] = {}
        self._asked: dict[int, Request] = {}
        self._last, self._writing = 0, threading.Lock()
        if path := os.environ.get("LEASEHOLD_AGENT"):
            self._socket = socket.socket(socket.AF_UNIX)
            self._socket.connect(path)
        else:
            self._socket, theirs = socket.socketpair()
            command = [os.environ.get("LEASEHOLD_PROGRAM", "leasehold"), "agent"]
            with theirs:
                ends = theirs.fileno()
                self._agent = subprocess.Popen(command, stdin=ends, stdout=ends, process_group=0)
        spawn(self._read)

    def ask(
        self, verb: str, fields: Message, on_answer: Callable[[Request], None] | None = None
    ) -> Request:
        """Send a request."""
        with self._writing:
            self._last += 1
            request = self._asked[self._last] = Request(self._last, on_answer)
            with suppress(OSError):  # the reader notices it too
                line = json.dumps({"id": request.id, "do": verb, **fields})
                self._socket.sendall(line.encode() + b"\n")
            if not self.is_open:
                request.done.set()
        return request

    def _read(self) -> None:
        with suppress(OSError):
            for line in self._socket.makefile("rb"):
                message = json.loads(line)
                if hold := self.holds.get(message.get("lost")):
                    hold.lose(message["why"])
                elif "warning" in message and not bug("drops_warnings"):
                    say(warning=message["warning"])
                elif request := self._asked.pop(message.get("id"), None):
                    request.answer = message
                    if request.on_answer:
                        request.on_answer(request)
                    request.done.set()
        self.close(keep_holds=bug("ignores_end_of_connection") or bug("close_keeps_holds"))

    def close(self, *, keep_holds: bool = False) -> None:
        """Mark the holds as lost, and then close the connection."""
        self.is_open = False
        for hold in [] if keep_holds else list(self.holds.values()):
            hold.lose(ENDED)
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        with self._writing:
            for request in list(self._asked.values()):
                request.done.set()


class Hold:
    """A granted lock. It is held until its deadline, unless `reason` says why it is over."""

    def __init__(self, client: Client, connection: Connection, grant: Request, ttl: float) -> None:
        self.id, self.token = grant.id, grant.answer.get("token", "0")
        self.name, self.member = "", grant.answer.get("member")
        self.reason: str | None = None
        self.claims: Message = {}
        # A resumed hold has a second claim, `worker`, which keeps other workers off its ticket.
        self.worker = None if bug("frees_without_worker") else grant.answer.get("worker")
        self.cools_until = 0.0
        """When the `min_hold` of this hold is over."""
        self.mutex = threading.RLock()
        self._client, self._own_connection, self._ttl = client, connection, ttl
        self._on_lost: Callable[[str], None] = lambda _: None
        self._over = threading.Event()
        self._span = ttl if bug("deadline_is_the_ttl") else grant.answer.get("for_ms", 1e4) / 1000
        self._deadline = (now() if bug("grant_counts_from_answer") else grant.sent) + self._span
        connection.holds[self.id] = self
        if not connection.is_open:
            self.lose(ENDED)

    def left(self) -> float:
        """Return the seconds for which the lock is certainly held."""
        if os.getpid() != self._own_connection.pid and not bug("child_holds"):
            return 0.0
        if bug("left_ignores_the_clock") or bug("never_loses"):
            return 0.0 if self.reason else float(self._span)
        return max(self._deadline - now(), 0.0)

    def _ask(self, verb: str, **fields: object) -> Request:
        connection = self._own_connection
        if bug("old_id_on_new_connection"):
            connection = self._client.connection or connection
        on_answer = self._note if verb == "check" else None
        return connection.ask(verb, {"hold": self.id, **fields}, on_answer)

    def _note(self, check: Request) -> None:
        """Take the new deadline from the answer to a check."""
        span = check.answer.get("for_ms", 0) / 1000
        if not span:
            return self.lose("the agent no longer holds the lock")
        with self.mutex:
            if not self.reason or bug("late_answer_revives"):
                start = now() if bug("check_counts_from_answer") else check.sent
                self._deadline = start + (self._ttl if bug("check_renews_the_ttl") else span)
        return None

    def _end(self, reason: str) -> bool:
        """Make the hold final, and return whether it was not final before."""
        with self.mutex:
            is_first, self.reason = not self.reason, self.reason or reason
            kept = {"released": "release_keeps_deadline", "detached": "detach_keeps_deadline"}
            if not bug(kept.get(reason)):
                self._deadline = 0.0
            self._own_connection.holds.pop(self.id, None)
            self._over.set()
            return is_first

    def lose(self, reason: str) -> None:
        """Mark the hold as lost, and signal it."""
        if not bug("never_loses") and self._end(reason):
            self._on_lost(reason)

    def _confirm(self, limit: float | None) -> None:
        """Ask the agent. Without an answer in `limit` seconds, the last deadline decides."""
        if not self._ask("check").done.wait(limit) and bug("silence_means_held"):
            self._deadline = now() + self._ttl
        if not self.left():
            self.lose("the deadline has passed")

    def check(self) -> None:
        """Raise unless the lock is held."""
        if not self.reason:
            self._confirm(2.0)
        if self.reason:
            raise Refusal("lost", "" if bug("loss_without_reason") else self.reason)

    def refresh(self, on_lost: Callable[[str], None]) -> None:
        """Learn new deadlines until the hold is over, and signal a loss."""
        self._on_lost, checks = on_lost, 0
        while not self._over.wait(self._until_refresh(checks)):
            if not self.left() and (bug("gives_up_after_pause") or bug("refreshes_by_ttl")):
                self.lose("the deadline has passed")
            else:
                # Past the deadline, as after a pause, the agent still gets 0.2 s to answer.
                self._confirm(None if bug("waits_for_the_answer") else self.left() or 0.2)
            checks += 1

    def _until_refresh(self, checks: int) -> float | None:
        if bug("never_refreshes") or (bug("refreshes_once") and checks):
            return None
        if bug("refreshes_by_ttl"):
            return min(self._ttl / 3, self.left() + 0.01)
        return max(self.left() / 3, 0.01)

    def release(self, *, has_failed: bool = False) -> None:
        """Release the lock. Raise if it was lost before."""
        if os.getpid() != self._own_connection.pid:
            if bug("child_releases"):
                self._own_connection.ask("release", {"hold": self.id})
            return
        if self.reason == "detached":
            return
        left, was_held = self.left(), self._end("released")
        # `done` tells the agent that the job succeeded, so it does not keep the lock for a retry.
        is_done = was_held and not has_failed and not bug("never_done")
        request = self._ask("release", done=is_done or bug("failure_counts_as_done"))
        if was_held and request.done.wait(10):
            was_held = request.answer.get("for_ms", left) > 0
        is_unanswered = "error" in request.answer and bug("frees_after_release")
        if (self.reason == ENDED or is_unanswered) and not bug("never_frees"):
            with suppress(Refusal):
                self._free()
        if not was_held and not bug("release_hides_loss"):
            raise Refusal("lost", self.reason if self.reason != "released" else "it had expired")

    def _free(self) -> None:
        """Release the lock through another agent, which checks that ours has exited."""
        instance = self._own_connection.instance
        if bug("names_a_dead_agent"):
            # No process has this ID.
            instance = f"{2**30}:{instance.partition(':')[2]}"
        cooldown = 0 if bug("frees_without_cooldown") else max(self.cools_until - now(), 0)
        fields = {"instance": instance, "claims": self.claims, "min_hold_ms": int(cooldown * 1000)}
        self._client.connect().ask("free", fields | {"worker": self.worker}).done.wait(5)

    def detach(self, ttl_ms: int) -> str:
        """Leave the lock in the store, and return its ticket."""
        if ttl_ms < 400 and not bug("sends_any_ttl"):
            raise Refusal("invalid", "the TTL is too short")
        if not self._end("detached"):
            raise Refusal("lost", self.reason)
        request = self._own_connection.ask("detach", {"hold": self.id, "ttl_ms": ttl_ms})
        return str(result(request)["ticket"])


def names(fields: Message) -> list[str]:
    """Return the names of the locks that an `acquire` asks for."""
    return fields.get("names") or [fields["name"]]


def result(request: Request) -> Message:
    """Wait for the answer to a request, and raise its error."""
    request.done.wait()
    if error := request.answer.get("error"):
        is_invalid = error == "config" or (error == "lost" and bug("stale_ticket_is_invalid"))
        raise Refusal("invalid" if is_invalid else error, request.answer["message"])
    return request.answer


class Client:
    """Acquires locks in one store."""

    def __init__(self, url: str) -> None:
        self.connection: Connection | None = None
        self._url, self._connecting = url, threading.Lock()
        if bug("connects_eagerly"):
            self.connect()

    def connect(self) -> Connection:
        """Return an open connection."""
        with self._connecting:
            known = self.connection
            if known and known.pid == os.getpid() and (known.is_open or bug("never_reconnects")):
                return known
            try:
                connection = Connection()
            except OSError as error:
                raise Refusal("unavailable", str(error)) from error
            name = {} if bug("names_no_program") else {"program": os.path.basename(__file__)}
            hello = connection.ask("hello", {"version": 2, "url": self._url, "waits": True, **name})
            hello.done.wait()
            if "error" in hello.answer:
                connection.close()
                raise Refusal("unavailable", hello.answer["message"])
            self.connection, connection.instance = connection, hello.answer.get("instance", "")
            return connection

    def acquire(self, fields: Message, cancelled: threading.Event, report: Message) -> Hold:
        """Wait for a lock. `fields` are those of the agent's `acquire`, `report` of `waiting`."""
        if any(len(name) > 512 or not name.isprintable() for name in names(fields)):
            raise Refusal("invalid", "the agent might be unable to read this name")
        give_up = now() + fields.get("wait_ms", float("inf")) / 1000
        while True:
            if "wait_ms" in fields and not bug("timeout_starts_again"):
                fields = fields | {"wait_ms": int(max(give_up - now(), 0) * 1000)}
            try:
                hold = self._attempt(fields, cancelled, report)
            except Refusal as refusal:
                if refusal.args[0] == "lost" and not bug("reports_lost_grant"):
                    continue
                if refusal.args[0] == "under_run":
                    fields = fields | {"main_thread": False}  # each command has its own thread
                    continue
                if refusal.args[0] != "unavailable" or now() > give_up:
                    raise
                if bug("needs_the_store") or bug("never_reconnects"):
                    raise
                time.sleep(0.5)
                continue
            # The grant may arrive after its deadline. Ask whether the agent still has the lock, and
            # otherwise release the hold and queue again.
            if not hold.left() and not bug("uses_stale_grant"):
                with suppress(Refusal):
                    hold.check()
            if hold.left() or bug("uses_stale_grant"):
                return hold
            with suppress(Refusal):
                hold.release()

    def _attempt(self, fields: Message, cancelled: threading.Event, report: Message) -> Hold:
        connection = self.connect()
        if bug("needs_the_store"):
            probe = connection.ask("inspect", {"name": fields["name"]})
            result(probe)
        if bug("never_waits"):
            fields = fields | {"wait_ms": 0}
        if bug("lock_delay_by_default"):
            fields = fields | {"lock_delay_ms": 30_000}
        if bug("times_out_by_itself") and "wait_ms" in fields:
            fields = fields.copy()
            threading.Timer(fields.pop("wait_ms") / 1000, cancelled.set).start()

        request = connection.ask("acquire", fields)
        is_long = fields.get("wait_ms", float("inf")) > 30_000 or bug("reports_short_timeout")
        self._wait(connection, request, cancelled, report if is_long else None)

        if request.answer.get("code") == "under_run" and not bug("under_run_is_an_error"):
            raise Refusal("under_run", "")
        if error := request.answer.get("error"):
            if bug("error_closes_connection"):
                connection.close()
            raise Refusal("invalid" if error == "config" else error, request.answer["message"])
        if "busy" in request.answer and not bug("never_waits"):
            why = "" if bug("busy_without_why") else request.answer.get("why", "")
            message = f"{request.answer.get('name', names(fields)[0])} is busy: {why}"
            raise Refusal("unavailable" if bug("busy_is_unavailable") else "busy", message)
        if "members" in fields and "member" not in request.answer and not bug("accepts_any_grant"):
            if not bug("keeps_refused_grant"):
                connection.ask("release", {"hold": request.id})
            raise Refusal("unsupported", "the grant names no member")
        return self._hold(connection, request, fields)

    def _wait(
        self,
        connection: Connection,
        request: Request,
        cancelled: threading.Event,
        report: Message | None,
    ) -> None:
        """Wait for the answer to an `acquire`, and send `report` after a second."""

        def on_answer(reported: Request) -> None:
            if "error" in reported.answer and bug("rejected_report_is_fatal"):
                connection.close()

        reports = [] if report is None else [(0 if bug("reports_at_once") else 1, report)]
        if report and bug("handle_becomes_certain"):
            holds = [each | {"certain": True} for each in report.get("holds", [])]
            reports.append((30, report | {"holds": holds}))

        while not request.done.wait(0.1):
            if reports and now() > request.sent + reports[0][0]:
                fields = {"wait": request.id, "certain": True, **reports.pop(0)[1]}
                connection.ask("waiting", fields, on_answer)

            if cancelled.is_set():
                if bug("cancel_closes_connection"):
                    connection.close()
                elif not bug("cancel_sends_no_release"):
                    connection.ask("release", {"hold": request.id})
                raise Refusal("cancelled", "")

    def resume(self, fields: Message) -> Hold:
        """Take over a detached lock. `fields` are those of the agent's `resume`."""
        if bug("resume_never_waits"):
            fields = fields | {"wait_ms": 0}
        if bug("always_keeps"):
            fields = fields | {"keep_on_failure": True}

        connection = self.connect()
        request = connection.ask("resume", fields)
        request.done.wait()
        if "busy" in request.answer:
            raise Refusal("busy", "")
        hold = self._hold(connection, request, result(request))
        if bug("resume_has_no_name"):
            hold.name = ""
        return hold

    def _hold(self, connection: Connection, grant: Request, options: Message) -> Hold:
        hold = Hold(self, connection, grant, options.get("ttl_ms", 30_000) / 1000)
        hold.name = names(options)[0]
        if "members" in options and not bug("named_after_the_pool"):
            hold.name += f":{hold.member}"
        claimed = options["name"] if bug("frees_the_pool") else hold.name
        hold.claims = {claimed: grant.answer.get("claim")}
        hold.cools_until = now() + options.get("min_hold_ms", 0) / 1000
        return hold


class Driver:
    """Performs the suite's commands, each in its own thread."""

    def __init__(self) -> None:
        self._holds: dict[int, Hold] = {}
        self._cancelled: dict[int, threading.Event] = {}
        self._ways: dict[int, str] = {}

    def perform(self, command: Message) -> None:
        """Perform a command, and print its answer."""
        try:
            answer = getattr(self, f"_{command['do']}")(command) or {"result": "ok"}
        except Refusal as refusal:
            kind, reason = refusal.args
            is_hidden = kind == "unavailable" and bug("unavailable_is_busy")
            is_hidden = is_hidden or (kind == "deadlock" and bug("deadlock_is_busy"))
            answer = {"result": "busy" if is_hidden else kind, "reason": reason, "message": reason}
        say(id=command["id"], **answer)

    def _connect(self, command: Message) -> Message:
        self._url = command["url"]
        self._client = Client(self._url)
        return {"result": "ok", "ways": {"block": "certain", "handle": "likely"}}

    def _acquire(self, command: Message) -> Message:
        number = command["id"]
        is_standby = command["kind"] == "election" and not bug("candidate_is_no_standby")
        is_apart = command.get("forget") or (command.get("new_client") and bug("agent_per_client"))
        client = Client(self._url) if is_apart else self._client
        cancelled = self._cancelled.setdefault(number, threading.Event())
        hold = client.acquire(lock_fields(command), cancelled, {"standby": is_standby})
        answer = granted(hold)
        if command.get("forget"):
            gc.collect()
            if bug("finalizer_releases"):
                hold.release()
            return answer
        self._holds[number] = hold
        if command.get("signal") or bug("refreshes_despite_silence"):
            spawn(hold.refresh, lambda reason: say(lost=number))
        return answer

    def _nest(self, command: Message) -> Message:
        self._ways[command["id"]] = command["way"]
        return self._acquire(command | {"signal": True})

    def _enter(self, command: Message) -> None:
        outer = self._holds[command["hold"]]
        # Any thread may release a handle, but a block cannot end while its thread waits.
        is_certain = self._ways[command["hold"]] == "block" or bug("handle_is_certain")
        report = {"holds": [{"name": outer.name, "token": outer.token, "certain": is_certain}]}
        try:
            self._client.acquire(lock_fields(command), threading.Event(), report).release()
        finally:
            if not outer.reason:
                outer.release()

    def _detach(self, command: Message) -> Message:
        ticket = self._holds[command["hold"]].detach(command["ttl_ms"])
        return {"result": "detached", "ticket": ticket}

    def _resume(self, command: Message) -> Message:
        number = command["id"]
        fields = {key: command[key] for key in command.keys() - {"id", "do", "signal"}}
        hold = self._holds[number] = self._client.resume(fields)
        if command.get("signal"):
            spawn(hold.refresh, lambda reason: say(lost=number))
        return granted(hold)

    def _status(self, command: Message) -> Message:
        hold = self._holds[command["hold"]]
        with hold.mutex:
            time.sleep(command.get("block_ms", 0) / 1000)
            return {"result": "ok", **status(hold)}

    def _check(self, command: Message) -> Message:
        hold = self._holds[command["hold"]]
        hold.check()
        return {"result": "held", **status(hold)}

    def _release(self, command: Message) -> Message:
        hold = self._holds[max(self._holds) if bug("releases_latest") else command["hold"]]
        try:
            hold.release(has_failed="throw" in command)
        except Refusal:
            if not command.get("throw") or bug("loss_masks_exception"):
                raise
        return {"result": "thrown" if command.get("throw") else "released"}

    def _cancel(self, command: Message) -> None:
        self._cancelled[command["hold"]].set()

    def _close(self, _: Message) -> None:
        if self._client.connection:
            self._client.connection.close(keep_holds=bug("close_keeps_holds"))

    def _fork(self, command: Message) -> Message:
        reading, writing = os.pipe()
        if child := os.fork():
            os.close(writing)
            os.waitpid(child, 0)
            return dict(json.loads(os.read(reading, 4096)))
        try:
            hold = self._holds[command["hold"]]
            answer = {"inherited_ms": hold.left() * 1000}
            hold.release()
            answer |= self._acquire({"id": 0, **command["acquire"]})
            os.write(writing, json.dumps(answer).encode())
        finally:
            os._exit(0)


def lock_fields(command: Message) -> Message:
    """Return the fields of the agent's `acquire` for the lock that a command describes."""
    copied = ("name", "names", "members")
    fields = {key: command[key] for key in command if key in copied or key.endswith("_ms")}
    if command["kind"] == "semaphore":
        fields["permits"] = [1, command["capacity"]]
    if command["kind"] in ("read", "write"):
        fields["shared"] = command["kind"] == "read"
    return fields


def granted(hold: Hold) -> Message:
    """Return the answer to an `acquire` or a `resume`."""
    grant = {"token": hold.token, "name": hold.name, "member": hold.member}
    return {"result": "held", **grant, **status(hold)}


def status(hold: Hold) -> Message:
    """Return the time, and then the time left."""
    return {"at": time.time(), "left_ms": hold.left() * 1000}


def say(**message: object) -> None:
    """Print a line in one write."""
    os.write(1, json.dumps(message).encode() + b"\n")


def main() -> None:
    """Perform commands until the input ends."""
    warnings.filterwarnings("ignore", "This process .* is multi-threaded")
    driver = Driver()
    for line in sys.stdin:
        spawn(driver.perform, json.loads(line))


if __name__ == "__main__":
    main()
