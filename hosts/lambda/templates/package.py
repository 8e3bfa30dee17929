"""Runs `sam package`, the first step of `sam deploy`, against an in-process S3 stub.

Uses the options that the guides document. Run by `cargo xtask test --all`. Requires the SAM CLI.
"""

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

ROOT = pathlib.Path(__file__).resolve().parents[3]
TEMPLATES = "hosts/lambda/templates"
ZIP = b"stands for the zip"
# Suppresses the SAM CLI's weekly update check.
RECENT_VERSION_CHECK = json.dumps({"lastVersionCheck": time.time()})

uploads = {}


class Storage(http.server.BaseHTTPRequestHandler):
    """A minimal S3 stub that accepts uploads."""

    protocol_version = "HTTP/1.1"

    def respond(self, status):
        self.send_response(status)
        self.send_header("content-length", "0")
        self.end_headers()

    def do_HEAD(self):
        # Report every object as missing, so that SAM uploads it.
        self.respond(404)

    def do_PUT(self):
        uploads[self.path] = self.rfile.read(int(self.headers["content-length"]))
        self.respond(200)

    def log_message(self, *_):
        pass


def deploy_options(file, template):
    """Returns the options of the file's `sam deploy` command that affect template parsing."""
    command = re.search(rf"sam deploy --guided (.*)--template-file {template}", (ROOT / file).read_text())
    return command[1].split()


def package(directory, url, template, zip_name, flags):
    """Packages a copy of the template. Returns the process result and the packaged template."""
    # The template refers to the zip by a relative path, so recreate the repository layout.
    copy = directory / template
    shutil.copytree(ROOT / TEMPLATES, directory / TEMPLATES, ignore=shutil.ignore_patterns(".*", "node_modules"))
    if zip_name:
        archive = directory / "target/lambda" / zip_name
        archive.parent.mkdir(parents=True, exist_ok=True)
        archive.write_bytes(ZIP)
    (directory / "metadata.json").write_text(RECENT_VERSION_CHECK)
    packaged = directory / "packaged.yaml"
    # Isolate SAM from the user's configuration and credentials, and point it at the stub only.
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(directory),
        "__SAM_CLI_APP_DIR": str(directory),
        "SAM_CLI_TELEMETRY": "0",
        "AWS_ENDPOINT_URL": url,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ACCESS_KEY_ID": "key",
        "AWS_SECRET_ACCESS_KEY": "secret",
        "AWS_DEFAULT_REGION": "eu-west-1",
    }
    sam = pathlib.Path(sys.executable).parent / "sam"
    command = [
        sam,
        "package",
        *flags,
        "--s3-bucket",
        "bucket",
        "--template-file",
        copy,
        "--output-template-file",
        packaged,
    ]
    outcome = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120)
    return outcome, packaged.read_text() if packaged.exists() else ""


def check(url, name, guide, zip_name, zip_property, upload_count):
    """Packages the template in the directory `name`. Returns an error message, or None.

    Without `zip_name`, the zip is the one that SAM builds from the function's directory.
    """
    template = f"{TEMPLATES}/{name}/template.yaml"
    flags = deploy_options(template, template)
    if guide and flags != deploy_options(guide, template):
        return f"{guide} and {template} document different `sam deploy` options"
    uploads.clear()
    with tempfile.TemporaryDirectory() as directory:
        outcome, packaged = package(pathlib.Path(directory), url, template, zip_name, flags)
    if outcome.returncode != 0:
        return f"sam package: {outcome.stdout}{outcome.stderr}"
    zips = [path for path, content in uploads.items() if content == ZIP or not zip_name]
    if len(zips) != 1 or len(uploads) != upload_count:
        return f"sam package did not upload {upload_count} files including the zip: {uploads}"
    if f"{zip_property}: s3:/{zips[0]}" not in packaged:
        return f"{zip_property} does not refer to the uploaded object {zips[0]}:\n{packaged}"
    return None


def main():
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Storage)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{server.server_port}"
    return (
        check(url, "sam", "docs/guides/lambda.md", "dayfly-lambda-x86_64.zip", "CodeUri", 1)
        or check(url, "layer", "docs/guides/lambda-layer.md", "dayfly-layer-x86_64.zip", "ContentUri", 2)
        or check(url, "bucket", "docs/guides/bucket-only.md", "dayfly-layer-x86_64.zip", "ContentUri", 2)
        or check(url, "bucket/node", "docs/guides/bucket-only.md", None, "CodeUri", 1)
    )


sys.exit(main())
