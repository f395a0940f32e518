"""The remedies of the guides, run with the commands of the page on a cluster with a history.

`sections` reads and runs the commands of a section, and `history` builds the cluster. `by_hand` has the steps
that a guide gives in words.
"""
