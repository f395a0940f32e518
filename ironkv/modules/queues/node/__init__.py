"""Queues in a running node: `watch` samples them, with the help of `waited_keys`, and `part` reports them."""
