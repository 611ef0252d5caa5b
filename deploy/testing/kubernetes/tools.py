"""Commands and waits that the scenarios share."""

import json
import subprocess
import time

# The longest wait for a command or a condition, in seconds.
PATIENCE = 400


class Failure(Exception):
    """An expectation that does not hold."""


def expect(holds, message):
    if not holds:
        raise Failure(message)


def attempt(*command, text=None):
    """Runs a command with `text` as its input. Its errors are a part of `stdout`."""
    return subprocess.run(
        [str(word) for word in command],
        input=text or "",
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=PATIENCE,
        check=False,
    )


def run(*command, text=None):
    """The output of a command that must succeed."""
    done = attempt(*command, text=text)
    expect(done.returncode == 0, f"{' '.join(done.args)} has failed:\n{done.stdout}")
    return done.stdout


def create(objects):
    listing = {"apiVersion": "v1", "kind": "List", "items": objects}
    run("kubectl", "apply", "--filename", "-", text=json.dumps(listing))


def wait_for(what, check, pause=1):
    """Returns the first true result of `check`. A Failure of `check` means "not yet"."""
    deadline = time.monotonic() + PATIENCE
    while True:
        try:
            result = check()
            if result:
                return result
        except Failure as failure:
            result = failure
        expect(time.monotonic() < deadline, f"waited in vain for {what}: {result}")
        time.sleep(pause)
