"""The examples of the guides that need more than a running cluster."""

import os
import subprocess
import sys
from pathlib import Path

from guides import examples, run_guide
from nodes import TEST_TIMEOUT, serve, variable

from dayfly import Client
from dayfly.tokens import make_key


def test_the_pytest_fixture_starts_a_database(tmp_path):
    (tmp_path / "test_app.py").write_text(examples("testing.md"))
    path = f"{Path(variable('DAYFLY')).parent}{os.pathsep}{os.environ['PATH']}"
    subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, env={**os.environ, "PATH": path}, check=True)


def test_the_token_for_a_browser_reads_flags(monkeypatch):
    monkeypatch.setenv("DAYFLY_TOKEN_KEYS", make_key())
    with serve("up", "--replicas", "1", "--token-keys", os.environ["DAYFLY_TOKEN_KEYS"]) as server:
        token = run_guide("browsers.md", server.url)["token"]
        with Client(server.url, token=token, deadline=TEST_TIMEOUT) as db:
            assert db.ewflag("flags/sale").get() is False
