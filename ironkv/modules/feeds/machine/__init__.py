"""The code that appends the records of change feeds to their streams while a log entry is applied."""
