"""A site under gunicorn with gevent and `--preload`, through a restart of its only node."""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import httpx
from nodes import TEST_TIMEOUT, node_command, serve, variable, wait_for

from dayfly import Client


@contextmanager
def site(url: str) -> Iterator[httpx.Client]:
    """Runs the site, and returns a browser."""
    here = Path(__file__).parent
    with socket.create_server(("127.0.0.1", 0)) as listener:
        options = ["--worker-class", "gevent", "--workers", "2", "--preload", "--bind", f"fd://{listener.fileno()}"]
        command = [sys.executable, "-m", "gunicorn", *options, "--graceful-timeout", "1", "gevent_site:application"]
        env = os.environ | {"DAYFLY_URL": url, "PYTHONPATH": str(here.parent / "src")}
        base_url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        with subprocess.Popen(command, cwd=here, env=env, pass_fds=[listener.fileno()]) as gunicorn:
            try:
                # New connections reach both workers.
                with httpx.Client(base_url=base_url, timeout=TEST_TIMEOUT, headers={"connection": "close"}) as browser:
                    yield browser
            finally:
                gunicorn.terminate()


def shop(browser: httpx.Client, path: str = "/shop") -> Any:
    page = browser.get(path).raise_for_status().json()
    assert page["payments"] is False
    return page


def test_no_flag_flips_and_no_login_is_lost(tmp_path: Path) -> None:
    command = node_command("--broker", variable("DAYFLY_TEST_BROKER"), "--data", str(tmp_path))
    with ExitStack() as stack:
        with serve(*command) as node:
            with Client(node.url) as db:
                db.lwwregister("flags/payments").set(False)
            browser = stack.enter_context(site(node.url))
            browser.get("/login").raise_for_status()
            pages = [shop(browser) for _ in range(8)]
            assert not pages[0]["limited"] and pages[-1]["limited"]
            assert len({page["rendered"] for page in pages}) == 1
            node.process.terminate()
            node.process.wait()
        wait_for(lambda: all(shop(browser, "/flag")["reason"] == "STALE" for _ in range(8)))
        assert [browser.get(path).status_code for path in ("/account", "/shop")] == [500, 500]
        with serve(*command, listen=node.url.removeprefix("http://")):
            wait_for(lambda: all(browser.get("/shop").is_success and shop(browser) == pages[-1] for _ in range(8)))
            assert [browser.get("/account").json() for _ in range(4)] == [{"user": "anna"}] * 4
