"""Credentials of the archive's object store: environment variables that a bundle carries to each node."""

import io
import json
import re
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from ironkv.cli.failure import WrongUsage
from ironkv.system.user_input import expanded_in, read_utf8, secret_in

FROM_ENVIRONMENT: Final = {
    "s3": (
        "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION",
        "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT", "AWS_ALLOW_HTTP",
    ),
    "gs": ("GOOGLE_APPLICATION_CREDENTIALS", "GOOGLE_SERVICE_ACCOUNT_KEY"),
    "az": ("AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT_KEY"),
}  # fmt: skip
"""Variables that are taken from the operator's environment, by the scheme of the archive's URL."""
_assignment = re.compile(r"((?:AWS|AZURE|GOOGLE)_[A-Z0-9_]+)=(.*)", re.DOTALL).fullmatch


def from_environment(url: str, environment: Mapping[str, str]) -> dict[str, str]:
    """Return those variables of `environment` that belong to the store of `url`."""
    names = FROM_ENVIRONMENT.get(url.partition(":")[0], ())
    return {name: value for name in names if (value := secret_in(environment, name))}


def from_file(file: Path) -> dict[str, str]:
    """Read lines of the form `NAME=value`, as in a shell. Raises WrongUsage, OSError."""
    variables = {}
    for number, line in enumerate(read_utf8(file).splitlines(), 1):
        if not line.strip() or line.lstrip().startswith(b"#"):
            continue
        try:
            word, rest = _split_first_word(line.decode().strip().removeprefix("export "))
        except ValueError:
            raise WrongUsage(f"{file}, line {number}: a quote is not closed, or it is not UTF-8") from None
        found = _assignment(word)
        if found is None:  # the message does not quote the line, which may have a secret
            raise WrongUsage(
                f"{file}, line {number}: must be NAME=value, with a name that begins with AWS_, AZURE_ or "
                "GOOGLE_"
            )
        if rest and not rest.startswith("#"):
            raise WrongUsage(f"{file}, line {number}: a value with blanks must be in quotes")
        variables[found[1]] = found[2]
    return variables


def _split_first_word(line: str) -> tuple[str, str]:
    """Return the first word as a shell reads it, and the rest of the line. Raises ValueError."""
    rest = io.StringIO(line)
    words = shlex.shlex(rest, posix=True)
    words.whitespace_split = True
    words.commenters = ""  # unlike a shell, shlex would also cut off a secret at a # in its middle
    return words.get_token() or "", rest.read().strip()


def portable(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables in a form that also works on another machine, and later. Raises WrongUsage."""
    result = dict(variables)
    if "AWS_SESSION_TOKEN" in result:
        raise WrongUsage(
            "the credentials have an AWS_SESSION_TOKEN, so they would expire: give permanent ones with "
            "--archive-credentials, or an empty file there if the machines have a role"
        )
    if file := result.pop("GOOGLE_APPLICATION_CREDENTIALS", ""):
        file = expanded_in("GOOGLE_APPLICATION_CREDENTIALS", file)
        try:
            result["GOOGLE_SERVICE_ACCOUNT_KEY"] = json.dumps(json.loads(Path(file).read_bytes()))
        except ValueError:
            raise WrongUsage(f"GOOGLE_APPLICATION_CREDENTIALS: {file} is not valid JSON") from None
    for name, value in result.items():
        if "'" in value or not value.isprintable():
            raise WrongUsage(f"{name} must not contain a single quote or a control character")
    return result


def encode(variables: Mapping[str, str]) -> bytes:
    """Return the result of `portable` as a file that both systemd and a shell can read."""
    return "".join(f"{name}='{value}'\n" for name, value in variables.items()).encode()
