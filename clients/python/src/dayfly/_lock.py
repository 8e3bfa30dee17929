"""The lock for all state that threads share. It is never held during I/O."""

import os
import threading

# A child process inherits locks but not the threads that hold them. With a single lock, `fork` can
# wait for it, so the child gets it unlocked and the state it guards is consistent.
LOCK = threading.RLock()

if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=LOCK.acquire, after_in_parent=LOCK.release, after_in_child=LOCK.release)
