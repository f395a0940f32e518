"""Queries to the Redis server being migrated and to its Sentinels, for both the leader and the tools."""
