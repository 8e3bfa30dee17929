"""Has SAM's own tool read its template and upload the zip, as `sam deploy` does first, to a storage service of this
process's own, with the options that users are told to give. Run by `cargo xtask test --all`, in a Python that has that tool."""

import http.server
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time

TEMPLATE = pathlib.Path(__file__).parent / "sam/template.yaml"
GUIDE = pathlib.Path(__file__).resolve().parents[3] / "docs/guides/lambda.md"
ZIP = b"stands for the zip"
# The tool asks once a week whether there is a later one of its kind.
ASKED_JUST_NOW = json.dumps({"lastVersionCheck": time.time()})

uploads = {}


class Storage(http.server.BaseHTTPRequestHandler):
    """As much of S3 as an upload needs."""

    protocol_version = "HTTP/1.1"

    def answer(self, status):
        self.send_response(status)
        self.send_header("content-length", "0")
        self.end_headers()

    def do_HEAD(self):
        # Nothing is there yet.
        self.answer(404)

    def do_PUT(self):
        uploads[self.path] = self.rfile.read(int(self.headers["content-length"]))
        self.answer(200)

    def log_message(self, *_):
        pass


def told(file):
    """The options of the file's `sam deploy` that decide how the template is read."""
    command = re.search(r"sam deploy --guided (.*)--template-file hosts/lambda/templates/sam/template.yaml", file.read_text())
    return command[1].split()


def package(folder, url, *flags):
    """Packages a copy of the template, and gives the outcome and the template that came of it."""
    # The template names the zip by where it stands in the checkout.
    copy = folder / "hosts/lambda/templates/sam/template.yaml"
    copy.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(TEMPLATE, copy)
    archive = folder / "target/lambda/dayfly-lambda-x86_64.zip"
    archive.parent.mkdir(parents=True, exist_ok=True)
    archive.write_bytes(ZIP)
    (folder / "metadata.json").write_text(ASKED_JUST_NOW)
    packaged = folder / "packaged.yaml"
    # Nothing of this machine's user, and no other service than the one here.
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(folder),
        "__SAM_CLI_APP_DIR": str(folder),
        "SAM_CLI_TELEMETRY": "0",
        "AWS_ENDPOINT_URL": url,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ACCESS_KEY_ID": "key",
        "AWS_SECRET_ACCESS_KEY": "secret",
        "AWS_DEFAULT_REGION": "eu-west-1",
    }
    sam = pathlib.Path(sys.executable).parent / "sam"
    command = [sam, "package", *flags, "--s3-bucket", "bucket", "--template-file", copy, "--output-template-file", packaged]
    outcome = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120)
    return outcome, packaged.read_text() if packaged.exists() else ""


def main():
    flags = told(GUIDE)
    if flags != told(TEMPLATE):
        return f"{GUIDE} and {TEMPLATE} tell different commands"
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Storage)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{server.server_port}"
    with tempfile.TemporaryDirectory() as folder:
        outcome, packaged = package(pathlib.Path(folder), url, *flags)
    if outcome.returncode != 0:
        return f"sam package: {outcome.stdout}{outcome.stderr}"
    if list(uploads.values()) != [ZIP]:
        return f"sam package uploaded other than the zip: {uploads}"
    (name,) = uploads
    if f"CodeUri: s3:/{name}" not in packaged:
        return f"the function's code is not what was uploaded, {name}:\n{packaged}"
    return 0


sys.exit(main())
