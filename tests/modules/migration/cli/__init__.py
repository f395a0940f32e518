"""Tests of `ironkv migrate` on real processes."""
