"""The recorder, which makes the records while an entry is applied."""
