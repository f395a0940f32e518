"""Pops that return, receivers that are silent, and large replies of pops."""
