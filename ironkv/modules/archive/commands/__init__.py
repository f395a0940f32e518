"""Declares the commands by which the uploader talks to a node. Their handlers are in the package `node`."""
