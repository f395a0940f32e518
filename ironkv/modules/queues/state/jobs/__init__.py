"""Lists the jobs of one queue, for `ironkv queues NAME` and for the console.

A *decoder* knows where one library keeps its jobs, and what they mean. It reads with ordinary commands, which
its caller runs on a node or on the keys of a stopped one. So ACL rules decide who may see a job, and no job
is decoded on a node's event loop.

Any application may own these keys. A decoder must bear any content, and shows as bytes what it cannot decode.

job        the result: one job, and the commands that remove it
reader     reads lists, sets and hashes in pages, within a budget
payloads   decodes JSON, MessagePack and zlib, and turns values into short texts
pickles    reads the values in a pickle without importing or calling anything
decoders   the table of decoders. The other files have one library each, and `plain` has the rest
"""
