"""A minimal Lambda runtime for the forwarding handler under `cargo lambda watch`.

That emulator sends events without a content type, and AWS's runtime client crashes on its events.
"""

import json
import os
from urllib.request import urlopen

from forward import handler

API = f"http://{os.environ['AWS_LAMBDA_RUNTIME_API']}/2018-06-01/runtime/invocation"

while True:
    with urlopen(f"{API}/next") as event:
        request_id = event.headers["lambda-runtime-aws-request-id"]
        result = handler(json.load(event), None)
    urlopen(f"{API}/{request_id}/response", json.dumps(result).encode()).close()
