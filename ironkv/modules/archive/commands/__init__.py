"""Declares the commands that a node serves for the process that uploads its log to an archive.

Their handlers are in the package `node`.
"""
