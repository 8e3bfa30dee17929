"""Checks the SAM and Terraform templates for errors that their own validators miss.

Finds undeclared names, unused declarations, and values that must match other files, without needing
the AWS provider. Run by `cargo xtask test --all`. Requires hcl2.
"""

import json
import pathlib
import re
import sys

import hcl2

DIRECTORY = pathlib.Path(__file__).parent
# The defaults of parameters that leave their setting unset.
UNSET = {"auto", "null", "[]"}


def compared(where, declared, used, unused_may_be=()):
    """Prints undeclared and unused names, and returns their count."""
    wrong = [f"{where}: {name} is used but not declared" for name in sorted(used - declared)]
    wrong += [f"{where}: {name} is declared but not used" for name in sorted(declared - used - set(unused_may_be))]
    print("\n".join(wrong), end="\n" if wrong else "")
    return len(wrong)


def check_sam(place, generated=(), has_secret=True):
    text = (DIRECTORY / place).read_text()
    code = "\n".join(line for line in text.splitlines() if not line.lstrip().startswith("#"))
    sections = dict(re.findall(r"^(\w+):\n((?:(?: .*)?\n)+)", code + "\n", re.M))
    names = {
        section: set(re.findall(r"^  (\w+):$", sections[section], re.M)) for section in ("Parameters", "Resources")
    }
    used = set(
        re.findall(
            r"!Ref (\w+)(?![\w:])|\$\{(\w+)[.}]|!GetAtt (\w+)|!If(?: \[|\s+- )(\w+)",
            code,
        )
    )
    used = {name for found in used for name in found if name} - {"AWS"}
    conditions = set(re.findall(r"^  (\w+):", sections.get("Conditions", ""), re.M))
    declared = names["Parameters"] | names["Resources"] | conditions | set(generated)
    # Alarms take effect without being referenced.
    alarms = {name for name in declared if name.endswith("Alarm")}
    return compared(place, declared, used, alarms) + (check_secret(place, code) if has_secret else 0)


def check_secret(place, code):
    """Checks that the broker secret can be pinned to a version.

    CloudFormation re-reads a secret only when a property of the function changes. Changing the
    version provides that change.
    """
    # SECRET:SecretString:JSON-KEY:VERSION-STAGE:VERSION-ID
    references = [found.split(":") for found in re.findall(r"{{resolve:secretsmanager:(.*)}}", code)]
    if any(reference[4:] == ["${BrokerSecretVersion}"] for reference in references):
        return 0
    print(f"{place}: no reference to the broker secret includes BrokerSecretVersion")
    return 1


def check_terraform(place):
    text = ""
    for file in sorted((DIRECTORY / place).glob("*.tf")):
        source = file.read_text()
        # Raises on a syntax error.
        hcl2.loads(source)
        text += re.sub(r"^\s*#.*$", "", source, flags=re.M)
    code = re.sub(r'description\s*=\s*".*"', "", text)
    declared = {f"var.{name}" for name in re.findall(r'^variable "(\w+)"', code, re.M)}
    declared |= {f"{kind}.{name}" for kind, name in re.findall(r'^resource "(\w+)" "(\w+)"', code, re.M)}
    declared |= {f"data.{kind}.{name}" for kind, name in re.findall(r'^data "(\w+)" "(\w+)"', code, re.M)}
    used = set(re.findall(r"\b(data\.(?:aws|archive)_\w+\.\w+|var\.\w+|aws_\w+\.\w+)", code))
    # Resources such as schedules and policies take effect without being referenced.
    leaves = {name for name in declared if name.startswith("aws_")}
    return compared(place, declared, used, leaves)


def check_memory():
    """Checks that both templates and `dayfly keep` have the same default memory size."""
    places = {
        "sam/template.yaml": r"\n  MemoryMiB:\n.*\n    Default: (\d+)",
        "terraform/variables.tf": r'variable "memory_mib" {[^}]* default += (\d+)',
        "../../../crates/cli/src/keep/mod.rs": r"default_value_t = (\d+).*\n    memory_mb:",
    }
    sizes = {place: int(re.search(pattern, (DIRECTORY / place).read_text())[1]) for place, pattern in places.items()}
    if len(set(sizes.values())) == 1:
        return 0
    print(f"the default memory sizes differ: {sizes}")
    return 1


def check_cors():
    """Checks that both templates allow and expose all headers of the OpenAPI document."""
    api = json.loads((DIRECTORY / "../../../component/core/src/api/components.json").read_text())
    sent = {parameter["name"] for parameter in api["parameters"].values() if parameter["in"] == "header"}
    sent |= {"authorization", "dayfly-authorization", "content-type"}
    received = {*api["headers"], "retry-after"}
    errors = 0
    for place, pattern, needed in [
        ("sam/template.yaml", r"AllowHeaders:((?:\s+- .*)+)", sent),
        ("sam/template.yaml", r"ExposeHeaders:(.*)", received),
        ("terraform/main.tf", r"allow_headers +=([^]]*)", sent),
        ("terraform/main.tf", r"expose_headers +=(.*)", received),
    ]:
        listed = set(re.findall(r"\w[\w-]*", re.search(pattern, (DIRECTORY / place).read_text())[1]))
        errors += compared(f"CORS headers in {place}", listed, needed, listed)
    return errors


def check_bucket_access():
    """Checks that the templates that create a bucket grant exactly the access that replicas need."""
    needed = [
        "ListBucket",
        "GetObject",
        "PutObject",
        "*",
        "DeleteObject",
        "segment-*",
        "snapshot-*",
    ]
    errors = 0
    for place in [
        "bucket/template.yaml",
        "bucket/node/template.yaml",
        "bucket/main.tf",
    ]:
        found = re.findall(
            r'\bs3:([\w*]+)|/dayfly/\$\{[\w.]+\}/([^"]*)"',
            (DIRECTORY / place).read_text(),
        )
        granted = [action or objects for action, objects in found]
        if granted != needed:
            print(f"{place}: the policy lists {granted} instead of {needed}")
            errors += 1
    return errors


def check_first_deployment():
    """Checks that a new account accepts the defaults, and a replica every cluster name."""
    parameter = re.compile(
        r'^(?:  |variable ")(cluster|concurrency)[:"](.*?)^(?:}|  \w+:$)',
        re.I | re.M | re.S,
    )
    patterns = {
        "cluster": re.escape("[a-z0-9._-]{1,64}"),
        "concurrency": r"Default: 0\n|default += -1\n",
    }
    errors = 0
    for file in [*DIRECTORY.rglob("*.tf"), *DIRECTORY.rglob("template.yaml")]:
        for name, block in parameter.findall(file.read_text()):
            if not re.search(patterns[name.lower()], block):
                print(f"{file.relative_to(DIRECTORY)}: {name} does not match {patterns[name.lower()]}")
                errors += 1
    return errors


def read_settings(place):
    """Returns each setting that a template passes on, with the default of its parameter, if any."""
    if place.endswith(".yaml"):
        text = (DIRECTORY / place).read_text()
        defaults = re.findall(r"^  (\w+):\n    Type: \w+\n    Default: (.*)", text, re.M)
    else:
        text = "".join(file.read_text() for file in (DIRECTORY / place).glob("*.tf"))
        defaults = re.findall(r'^variable "(\w+)" {\n.*\n.*\n  default += (.*)', text, re.M)
    by_name = {name.lower().replace("_", ""): value.strip('"') for name, value in defaults}
    names = [name.lower().replace("_", "-") for name in re.findall(r"^ +DAYFLY_(\w+)(?::| +=)", text, re.M)]
    values = {name: by_name.get(name.replace("-", ""), "") for name in names}
    return {name: "" if value in UNSET else value for name, value in values.items()}


def check_settings():
    """Checks that the function and the layer, in both forms, take the same settings with Dayfly's defaults."""
    page = (DIRECTORY / "../../../docs/reference/settings.md").read_text()
    rows = re.findall(r"^\| `([\w-]+)`.*? \| [\w, ]*\blambda\b[\w, ]* \| (.*?) \|", page, re.M)
    # The templates have always named their cluster `main`, and another name would hide its data.
    table = {name: default.strip("`") for name, default in rows} | {"cluster": "main"}
    function = read_settings("sam/template.yaml")
    # Only the handler can reach the layer.
    layer = {name: value for name, value in function.items() if not name.startswith(("token-", "allow-"))}
    wrong = [f"{name} is no setting of the function" for name in function if name not in table]
    wrong += [f"{name} has the default {it}" for name, it in function.items() if it and it != table.get(name)]
    for place, expected in [
        ("terraform", function),
        ("layer/template.yaml", layer),
        ("layer", layer),
    ]:
        differences = read_settings(place).items() ^ expected.items()
        wrong += [f"{place} differs from sam/template.yaml in {name}" for name in sorted(dict(differences))]
    print("\n".join(wrong), end="\n" if wrong else "")
    return len(wrong)


# SAM generates ReplicaUrl from the function's URL config, and Fn::ForEach declares Slot.
function_errors = check_sam("sam/template.yaml", ["ReplicaUrl", "Slot"]) + check_terraform("terraform")
layer_errors = check_sam("layer/template.yaml") + check_terraform("layer")
bucket_errors = check_terraform("bucket") + check_bucket_access()
bucket_errors += sum(check_sam(f"{name}/template.yaml", has_secret=False) for name in ["bucket", "bucket/node"])
common_errors = check_memory() + check_cors() + check_first_deployment() + check_settings()
sys.exit(1 if function_errors + layer_errors + bucket_errors + common_errors else 0)
