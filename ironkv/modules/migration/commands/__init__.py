"""The command IRONKV FOLLOW, and the code that applies the writes which a Redis server replicates."""
