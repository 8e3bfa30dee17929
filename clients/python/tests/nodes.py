"""Real `dayfly node` and `dayfly up` processes."""

import json
import os
import subprocess
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

import httpx

# Timeout for operations that must succeed even on a heavily loaded machine.
TEST_TIMEOUT = 120


@dataclass
class Node:
    process: subprocess.Popen[bytes]
    url: str


def variable(name: str) -> str:
    assert name in os.environ, f"{name} is not set: run `cargo xtask test --only clients-python`"
    return os.environ[name]


def wait_for(condition: Callable[[], object]) -> None:
    end = time.monotonic() + TEST_TIMEOUT
    while not condition():
        assert time.monotonic() < end, "the condition did not come true"
        time.sleep(0.05)


def node_command(*flags: str) -> list[str]:
    """The arguments for the nodes of a new cluster."""
    return ["node", "--retention", "600", "--cluster", f"py-{uuid.uuid4().hex[:12]}", *flags]


@contextmanager
def launch(*arguments: str, listen: str = "127.0.0.1:0") -> Iterator[Node]:
    """Runs `dayfly`, and stops it with SIGKILL."""
    command = [variable("DAYFLY"), *arguments, "--json", "--listen", listen]
    if "--data" not in arguments:
        command += ["--data", ":memory:"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout
            yield Node(process, json.loads(process.stdout.readline())["listening"])
        finally:
            process.kill()


def is_ready(node: Node) -> bool:
    return httpx.get(f"{node.url}/readyz", timeout=TEST_TIMEOUT).is_success


@contextmanager
def serve(*arguments: str, listen: str = "127.0.0.1:0") -> Iterator[Node]:
    """Like `launch`, but waits until the server is ready."""
    with launch(*arguments, listen=listen) as node:
        wait_for(lambda: is_ready(node))
        yield node


@contextmanager
def cluster(size: int, *flags: str) -> Iterator[list[Node]]:
    command = node_command("--broker", variable("DAYFLY_TEST_BROKER"), *flags)
    with ExitStack() as stack:
        nodes = [stack.enter_context(launch(*command)) for _ in range(size)]
        wait_for(lambda: all(map(is_ready, nodes)))
        yield nodes
