"""Tests of the tables of migration."""
