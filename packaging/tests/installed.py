"""Helpers that run an installed `dayfly` binary and check that a write replicates."""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx

PACKAGES = Path(os.environ["DAYFLY_TEST_PACKAGES"])
VERSION = os.environ["DAYFLY_TEST_VERSION"]
UP = ["up", "--data", ":memory:", "--json", "--listen", "127.0.0.1:0"]
Command = Sequence[str | Path]


def package(pattern: str) -> Path:
    [path] = PACKAGES.glob(pattern.replace("VERSION", VERSION))
    return path


def run(*command: str | Path, **options: Any) -> str:
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, **options)
    assert done.returncode == 0, f"{command} failed:\n{done.stdout}{done.stderr}"
    return str(done.stdout)


@contextmanager
def serving(command: Command, *, compiles: bool = False) -> Iterator[str]:
    """Starts a server with only PATH set and yields its URL. It must exit cleanly on SIGTERM.

    The server has no cached code, so it must use the code in the package unless `compiles` is set.
    """
    with (
        tempfile.TemporaryFile("w+") as stderr,
        subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=stderr, env={"PATH": os.environ["PATH"]}
        ) as process,
    ):
        try:
            assert process.stdout
            first = process.stdout.readline()
            assert first, f"{command} did not start"
            yield json.loads(first)["listening"]
        finally:
            process.terminate()
            try:
                process.communicate(timeout=60)
            finally:
                process.kill()
                stderr.seek(0)
                log = stderr.read()
                sys.stderr.write(log)
    assert ("compiling the replica" in log) == compiles, log
    assert process.returncode == 0, f"{command} exited with {process.returncode}"


def replicas(url: str) -> list[str]:
    """Returns the URLs of two replicas of `dayfly up`."""
    return [f"{url}/replicas/local-1", f"{url}/replicas/local-3"]


def write_and_read(writer: str, *readers: str) -> None:
    response = httpx.post(f"{writer}/v1/data/gcounter/visits", json={"increment": 3}, timeout=120)
    assert response.is_success, response.text
    for reader in readers:
        read(reader)


def read(url: str) -> None:
    response = httpx.get(f"{url}/v1/data/gcounter/visits?until=3", headers={"prefer": "wait=100"}, timeout=120)
    assert response.json().get("value") == 3, response.text
