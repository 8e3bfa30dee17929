"""Runs the Python examples of a guide."""

import re
from pathlib import Path
from typing import Any

from nodes import TEST_TIMEOUT

ROOT = Path(__file__).parents[3]


def examples(page: str) -> str:
    return "".join(re.findall(r"```python\n(.*?)```", (ROOT / "docs/guides" / page).read_text(), re.S))


def run_guide(page: str, url: str) -> dict[str, Any]:
    """Returns the examples' variables. Their deadlines are extended for overloaded machines."""
    code = examples(page).replace('8080")', f'8080", deadline={TEST_TIMEOUT})')
    code = code.replace("storage_uri=", f"storage_options=dict(deadline={TEST_TIMEOUT}), storage_uri=")
    names: dict[str, Any] = {"__name__": __name__}
    exec(code.replace("http://127.0.0.1:8080", url), names)
    return names
