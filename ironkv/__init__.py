"""IronKV: a replicated, durable key-value store that any Redis client can use.

The marker PYTEST_DONT_REWRITE in this docstring tells pytest not to rewrite this package's assertions.
Without the marker, pytest warns whenever the package was imported before pytest loaded IronKV's plugin.
"""

__version__ = "1.0.0rc3"
