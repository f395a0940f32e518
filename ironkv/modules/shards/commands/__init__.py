"""The writes of SHARDS, and the rows of its other subcommands."""
