"""The command SHARDS: handlers of the subcommands that write, and declarations of the others."""
