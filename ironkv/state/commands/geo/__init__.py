"""Geospatial commands.

Read `geo`, then `geo_search`.
"""
