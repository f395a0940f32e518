"""Markdown for the generated pages."""

import re
from collections.abc import Iterable, Sequence


def escaped(text: str) -> str:
    """Escape what Markdown would take for markup, except inside backticks."""
    return re.sub(
        r"`[^`]*`|[*<\[]", lambda found: {"<": "&lt;", "*": r"\*", "[": r"\["}.get(found[0], found[0]), text
    )


def table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [
        " | ".join(cell.replace("|", "\\|") for cell in row) for row in (heads, ["---"] * len(heads), *rows)
    ]
    return "\n".join(f"| {line} |" for line in lines)


def code(text: str, language: str = "") -> str:
    return f"```{language}\n{text}\n```"
