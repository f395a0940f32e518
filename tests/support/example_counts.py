"""The number of random examples for each family of commands."""

import os

EXAMPLES = int(os.environ.get("IRONKV_EXAMPLES", "500"))
