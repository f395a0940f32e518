# Quick checks before each commit: `pipx install pre-commit`, then `pre-commit install`.
# The hooks use the programs of .venv (`tools/venv dev`), so their versions are those of constraints.txt and of CI.
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        entry: .venv/bin/ruff check --fix --force-exclude
        language: system
        types: [python]
      - id: ruff-format
        name: ruff format
        entry: .venv/bin/ruff format --force-exclude
        language: system
        types_or: [python, markdown]
      - id: mypy
        name: mypy
        entry: .venv/bin/mypy
        language: system
        types: [python]
        pass_filenames: false
      - id: rules
        name: layers, language and documentation
        entry: .venv/bin/python -m pytest tests/test_layers.py tests/test_documentation.py
        language: system
        types_or: [python, markdown, toml]
        pass_filenames: false
