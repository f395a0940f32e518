"""Handlers of the JSON.* commands, with the replies and error texts of RedisJSON 8.4.

There are two kinds of path. With a JSONPath such as `$..price`, a command replies with an array that has one
element for each match, and null for a match of the wrong type. With a *legacy* path such as `.price`, it
replies with a single value: a read uses the first match, and a write changes all matches and reports the
last.

The documents and paths themselves are in `modules.json.state`.

Reading order
    access      helpers for all commands: finding a document, evaluating a path, and storing the result
    writes      JSON.SET, MSET, MERGE, DEL and CLEAR
    reads       JSON.GET, MGET, TYPE, RESP, DEBUG, and the commands for objects
    arrays      the commands for arrays
    scalars     the commands for numbers, strings and booleans
    estimates   predicts the reply sizes of reads, and the memory that writes need for parsing JSON
"""
