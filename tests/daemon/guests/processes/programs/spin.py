"""Waits for another thread without a system call. The argument names the kind of the loop."""

import sys
import threading

is_set = threading.Event()
threading.Timer(0.3, is_set.set).start()
rounds = 0
if sys.argv[1] == "count":
    while not is_set.is_set():
        rounds += 1
else:
    while not is_set.is_set():
        pass
print("done after", rounds)
