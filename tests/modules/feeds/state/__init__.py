"""Tests of `ironkv.modules.feeds.state`."""
