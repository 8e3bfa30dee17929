"""A feature flag that running services watch."""

import argparse
import os

from dayfly import Client

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("command", choices=["on", "off", "follow"])
command = parser.parse_args().command

with Client(os.environ.get("DAYFLY_URL", "http://127.0.0.1:8080").split(",")) as db:
    flag = db.lwwregister("flags/new-checkout")
    if command == "on":
        flag.set(True)
    elif command == "off":
        flag.set(False)
    else:
        for enabled in flag.watch():
            print(f"the new checkout is {'on' if enabled else 'off'}", flush=True)
