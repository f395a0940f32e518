"""Option `--rewrite`: writes the traces of the scenarios again, so that a diff shows what has changed."""

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    try:
        parser.addoption("--rewrite", action="store_true", help="write the traces of scenario files anew")
    except ValueError:
        pass  # the scenarios of another folder have already added the option
