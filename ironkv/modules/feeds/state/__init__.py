"""The table of the rules."""
