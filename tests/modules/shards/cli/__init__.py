"""Tests of `ironkv.modules.shards.cli`."""
