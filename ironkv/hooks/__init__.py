"""Hooks for the optional modules: `module` declares them, and `registry` loads them."""
