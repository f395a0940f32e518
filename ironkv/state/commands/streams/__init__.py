"""The stream commands.

Read `stream_ids`, `streams` and `stream_reads` first. Then read `stream_groups`, `stream_claims` and
`stream_info`, which deal with consumer groups and XINFO.
"""
