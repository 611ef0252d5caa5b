"""Types into an interactive client: completion.py PROMPT TYPED=COMPLETED … -- COMMAND …"""
import os, pty, select, signal, sys

split = sys.argv.index("--")
prompt, *cases = sys.argv[1:split]
command = sys.argv[split + 1 :]
pid, terminal = pty.fork()
if pid == 0:
    os.execvpe(command[0], command, {**os.environ, "TERM": "xterm", "PSQL_HISTORY": "/dev/null", "MYSQL_HISTFILE": "/dev/null"})


def expect(text):
    seen = b""
    while text.encode() not in seen:
        assert select.select([terminal], [], [], 60)[0], f"expected {text!r}, saw {seen!r}"
        seen += os.read(terminal, 4096)


try:
    expect(prompt)
    for case in cases:
        typed, completed = case.split("=")
        os.write(terminal, f"\x15{typed}\t".encode())  # Ctrl-U clears the line
        expect(completed)
finally:
    os.kill(pid, signal.SIGKILL)
