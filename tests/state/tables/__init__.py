"""Tests of the state outside the keys."""
