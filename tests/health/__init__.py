"""Health: all observers of a real cluster must agree on each sick state."""
