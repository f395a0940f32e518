"""Tests of `ironkv.modules.shards.state`."""
