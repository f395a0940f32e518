"""IronKV: a replicated, durable key-value store that any Redis client can use.

PYTEST_DONT_REWRITE: without this word, pytest warns if the package was imported before it loaded our plugin.
"""

__version__ = "0.7.0"
