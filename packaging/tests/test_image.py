"""Tests the container image, standalone and as configured in compose.yaml.

Containers share the host's network and listen on loopback.
"""

import json
import os
import subprocess
import uuid
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
import yaml
from installed import VERSION, Command, package, read, replicas, run, serving, write_and_read

Runtime = Callable[[Path], Command]


def unpack(bundle: Path, service: dict[str, Any]) -> Path:
    """Makes a runtime bundle of the image, with the command, environment and volumes of a Compose service."""
    run("umoci", "unpack", "--image", f"{package('dayfly-VERSION-oci')}:{VERSION}", bundle)
    config = json.loads((bundle / "config.json").read_text())
    process, linux, root = config["process"], config["linux"], bundle / "rootfs"
    assert process["user"]["uid"] != 0
    variables = dict(pair.split("=", 1) for pair in process["env"]) | service.get("environment", {})
    for port in service.get("ports", []):
        assert variables["DAYFLY_LISTEN"] == f"0.0.0.0:{target(port)}"
    variables["DAYFLY_LISTEN"] = "127.0.0.1:0"
    process["env"] = [f"{name}={value}" for name, value in variables.items() if value is not None]
    process["args"][1:] = [*service.get("command", process["args"][1:]), "--json"]
    process["terminal"] = False
    config["root"]["readonly"] = service.get("read_only", False)
    for volume in service.get("volumes", []):
        # A new volume inherits the contents and owner of the directory in the image.
        path = target(volume)
        config["mounts"].append({"destination": path, "source": f"{root}{path}", "options": ["bind", "rw"]})
    linux["namespaces"].remove({"type": "network"})
    (root / "etc/hosts").write_text("127.0.0.1 localhost rabbitmq\n")
    (bundle / "config.json").write_text(json.dumps(config))
    return bundle


def target(mapping: str | dict[str, Any]) -> str:
    """The container's side of a port or volume, as Compose 1 or 2 prints it."""
    if isinstance(mapping, dict):
        return str(mapping["target"])
    return mapping.removesuffix("/tcp").removesuffix(":rw").split(":")[-1]


def runc(bundle: Path) -> Command:
    return ["runc", "--root", bundle / "state", "run", "--bundle", bundle, f"dayfly-test-{uuid.uuid4().hex}"]


def chroot(bundle: Path) -> Command:
    process = json.loads((bundle / "config.json").read_text())["process"]
    user = "--userspec={uid}:{gid}".format(**process["user"])
    return ["env", "-i", *process["env"], "/usr/sbin/chroot", user, bundle / "rootfs", *process["args"]]


@pytest.fixture
def runtime(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Runtime:
    """Returns runc, or chroot if the tests run in a container that forbids nested containers."""
    probe = subprocess.run(
        runc(unpack(tmp_path / "probe", {"command": ["--version"]})), input="", capture_output=True, text=True
    )
    with capsys.disabled():
        print(f"(by chroot, since runc fails: {probe.stderr.strip()})" if probe.returncode else "(by runc)", end=" ")
    return chroot if probe.returncode else runc


def test_the_image_runs_a_cluster(tmp_path: Path, runtime: Runtime) -> None:
    with serving(runtime(unpack(tmp_path / "up", {}))) as url:
        write_and_read(*replicas(url))


def test_the_nodes_of_compose_form_a_cluster_and_keep_its_data(tmp_path: Path, runtime: Runtime) -> None:
    # `config` validates and resolves the file, without an engine.
    resolved = run(
        "docker-compose", "-f", Path(__file__).parents[1] / "compose.yaml", "config", env={"PATH": os.environ["PATH"]}
    )
    services = yaml.safe_load(resolved)["services"]
    account = services.pop("rabbitmq")["environment"]
    assert len(services) == 3
    rabbitmqctl, port = os.environ["DAYFLY_TEST_RABBITMQ"], urlsplit(os.environ["DAYFLY_TEST_BROKER"]).port
    run(rabbitmqctl, "add_user", account["RABBITMQ_DEFAULT_USER"], account["RABBITMQ_DEFAULT_PASS"])
    run(rabbitmqctl, "set_permissions", account["RABBITMQ_DEFAULT_USER"], ".*", ".*", ".*")
    bundles = []
    for name, service in services.items():
        assert service["image"] == f"dayfly:{VERSION}"
        login, address = service["environment"]["DAYFLY_BROKER"].split("@")
        assert address == "rabbitmq:5672/"
        service["environment"]["DAYFLY_BROKER"] = f"{login}@rabbitmq:{port}/"
        bundles.append(unpack(tmp_path / name, service))

    with ExitStack() as stack:
        write_and_read(*(stack.enter_context(serving(runtime(bundle))) for bundle in bundles))
    with serving(runtime(bundles[1])) as url:
        read(url)
