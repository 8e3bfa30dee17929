"""Runs a command on a new terminal, and closes that terminal at the end of standard input.

Prints "closed" after that, and finally the command's exit code. SIGTERM is passed on.
"""

import os
import pty
import signal
import sys

pid, terminal = pty.fork()
if pid == 0:
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    os.execvp(sys.argv[1], sys.argv[1:])
signal.signal(signal.SIGTERM, lambda number, _: os.kill(pid, number))
sys.stdin.read()
os.close(terminal)
print("closed", flush=True)
status = os.waitpid(pid, 0)[1]
signal.signal(signal.SIGTERM, signal.SIG_IGN)
print(os.waitstatus_to_exitcode(status))
