"""The replicated state of change feeds: which changes of keys are recorded in which stream."""
