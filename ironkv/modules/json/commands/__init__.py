"""JSON commands, with the replies and error texts of RedisJSON 8.4. `modules.json.state` has the documents.

A path with `$` gets a reply for each match, and null for a match of the wrong type. A legacy path gets one
reply: a read takes the first match, and a write changes all matches and reports the last.

Reading order
    access      what all commands share: finding a document and its matches, and storing the changed one
    writes      JSON.SET, MSET, MERGE, DEL and CLEAR
    reads       JSON.GET, MGET, TYPE, RESP, DEBUG, and the commands for objects
    arrays      the commands for arrays
    scalars     the commands for numbers, strings and booleans
    estimates   size hints of the reads, and the memory for decoding a text
"""
