"""Replicated state of a migration from Redis: its progress (`migration`) and its cutover (`switch`)."""
