"""The test suite."""

import sys

# pytest rewrites the asserts of every package that has a plugin. The code under test must run as it ships.
for finder in sys.meta_path:
    getattr(finder, "_must_rewrite", set()).discard("ironkv")
