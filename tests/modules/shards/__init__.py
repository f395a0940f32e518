"""Tests of `ironkv.modules.shards`."""
