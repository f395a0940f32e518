"""Stream commands.

Read `stream_ids`, `streams` and `stream_reads`, then `stream_groups`, `stream_claims` and `stream_info`.
`change_feeds` has the rules by which IronKV itself adds entries to a stream.
"""
