"""The table with the source, and the position in its stream."""
