"""Tests of `ironkv.modules`, with a folder for each module."""
