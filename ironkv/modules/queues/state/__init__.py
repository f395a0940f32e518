"""Finds the queues in a keyspace and measures them, without any I/O. A node and `ironkv dump` both use this.

table       the result: a row for each queue
view        read-only access to the keys, and the result of one look at a queue
claims      what a request means for a queue
libraries   the table of libraries: how each one names its keys, and what it sends
backlog     the memory of a queue, and when that makes the queue long
search      goes through all keys, and asks that table about a few of them
tracking    compares the samples of a queue, and so finds its ages, its state and its growth
"""
