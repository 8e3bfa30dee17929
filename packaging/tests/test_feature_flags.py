"""Runs examples/feature-flags from the packages, outside the checkout, on four hosts in one cluster."""

import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import httpx
import pytest
from installed import PACKAGES, Command, run

EXAMPLE = Path(__file__).parents[2] / "examples/feature-flags"
# The quick build, which has the emulators.
BUILD = PACKAGES.parent
TIMEOUT = 120


@dataclass
class Application:
    """A program with the example's own routes."""

    url: str

    def read(self, flag: str) -> object:
        return self._send("GET", flag)

    def write(self, flag: str, value: bool) -> object:
        return self._send("PUT" if value else "DELETE", flag)

    def _send(self, method: str, flag: str) -> object:
        response = httpx.request(method, f"{self.url}/flags/{flag}", timeout=TIMEOUT)
        assert response.is_success, response.text
        return response.json()


@dataclass
class Database:
    """A program with Dayfly's HTTP API, used through the installed `dayfly` command."""

    url: str
    dayfly: Path

    def read(self, flag: str) -> object:
        return self._run("get", flag, "--wait=60")

    def write(self, flag: str, value: bool) -> object:
        return self._run("update", flag, "set", json.dumps(value))

    def _run(self, command: str, flag: str, *arguments: str) -> object:
        return json.loads(run(self.dayfly, command, "lwwregister", f"flags/{flag}", *arguments, "--url", self.url))


Programs = dict[str, Application | Database]


def install(directory: Path) -> None:
    """Copies the example and runs the installation commands of its README."""
    shutil.copytree(EXAMPLE, directory, dirs_exist_ok=True)
    [commands] = re.findall(r"```sh\n(npm install .*?)```", (EXAMPLE / "README.md").read_text(), re.DOTALL)
    target = directory / "target"
    target.mkdir()
    (target / "package").symlink_to(PACKAGES)
    for name, variable in {"lambda": "DAYFLY_TEST_LAYER", "spin": "DAYFLY_SPIN_PACKAGE"}.items():
        (target / name).symlink_to(Path(os.environ[variable]).parent)
    environment = {**os.environ, "TARGET": str(target), "PYTHONPATH": "", "npm_config_audit": "false"}
    # Without this, the user's npm cache would keep a copy of every build.
    environment["npm_config_cache"] = str(directory / "npm-cache")
    run("sh", "-ec", commands, cwd=directory, env=environment)


@contextmanager
def running(command: Command, directory: Path, environment: dict[str, str]) -> Iterator[str]:
    """Yields the URL in a program's first line of output. The program must exit cleanly on SIGINT."""
    with subprocess.Popen(command, cwd=directory, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout
            line = process.stdout.readline()
            address = re.search(r"127\.0\.0\.1:\d+", json.loads(line)["listening"] if line.startswith("{") else line)
            assert address, f"{command} did not start: {line}"
            yield f"http://{address[0]}"
        finally:
            process.send_signal(signal.SIGINT)
            try:
                process.communicate(timeout=TIMEOUT)
            finally:
                process.kill()
    assert process.returncode == 0, f"{command} exited with {process.returncode}"


@pytest.fixture(scope="module")
def programs() -> Iterator[Programs]:
    broker, cluster = os.environ["DAYFLY_TEST_BROKER"], f"flags-{uuid.uuid4().hex[:12]}"
    environment = {"PATH": os.environ["PATH"], "DAYFLY_BROKER": broker, "DAYFLY_CLUSTER": cluster, "PORT": "0"}
    with ExitStack() as stack:
        # pytest's temporary directory is inside the checkout.
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        install(directory)

        def start(*command: str | Path) -> str:
            return stack.enter_context(running(command, directory, environment))

        dayfly, listen = directory / "venv/bin/dayfly", "--listen=127.0.0.1:0"
        function = ["--layer=layer", "--handler=function/app.handler", "--python=venv/bin/python"]
        function += [f"--broker={broker}", f"--cluster={cluster}"]
        variables = {"cluster": cluster, "broker": broker, "broker_address": f"127.0.0.1:{urlsplit(broker).port}"}
        spin = ["--from=spin", f"--compiled={BUILD.parent}/spin/compiled", "--variable=allow_anonymous=true"]
        spin += [f"--variable={name}={value}" for name, value in variables.items()]
        yield {
            "native": Database(start(dayfly, "node", "--data=state", "--json", listen), dayfly),
            "embedded": Application(start("node", "server.js")),
            "layer": Application(start(BUILD / "lambda-platform", listen, *function)),
            "spin": Database(start(BUILD / "spin-emulator", listen, *spin), dayfly),
        }


def await_everywhere(programs: Programs, flag: str, value: bool) -> None:
    deadline = time.monotonic() + TIMEOUT
    for name, program in programs.items():
        while (read := program.read(flag)) is not value:
            assert time.monotonic() < deadline, f"{name} still reads {flag} as {read}"
            time.sleep(0.1)


@pytest.mark.parametrize("writer", ["native", "embedded", "layer", "spin"])
def test_a_flag_set_at_one_host_is_read_at_all_others(programs: Programs, writer: str) -> None:
    for value in (True, False):
        assert programs[writer].write(f"from-{writer}", value) is value
        await_everywhere(programs, f"from-{writer}", value)


def test_each_host_has_a_replica_of_its_own(programs: Programs) -> None:
    programs["native"].write("members", True)
    await_everywhere(programs, "members", True)
    members = httpx.get(f"{programs['native'].url}/v1/members", timeout=TIMEOUT).json()["members"]
    assert {member["host"] for member in members} == set(programs)


@pytest.mark.parametrize("host", ["embedded", "layer"])
def test_unknown_flags_are_off_and_bad_requests_are_rejected(programs: Programs, host: str) -> None:
    assert programs[host].read("unknown") is False
    assert httpx.put(f"{programs[host].url}/flags/a/b", timeout=TIMEOUT).status_code == 404
    assert httpx.post(f"{programs[host].url}/flags/a", timeout=TIMEOUT).status_code == 405
