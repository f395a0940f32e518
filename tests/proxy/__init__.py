"""Tests of `ironkv proxy`."""
