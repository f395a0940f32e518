"""JSON documents, and the JSONPath expressions that select values in them.

A document is stored as immutable JSON text in a normalized form, and each write creates a new text. No parsed
form is cached. With a cache, a write could be cheap on the leader, which checks its cost before logging it,
but slow on a follower or after a restart (DESIGN.md).

Nothing here modifies a shared object, except for one assignment in `JsonDocument.text`. So a command can be
aborted at any point, and a script's thread can read a document at the same time as the event loop.

Reading order
    text          validates the JSON that clients send, and converts it to the stored form
    effort        aborts a path that needs too much CPU time or memory
    nodes         reads and replaces the members of arrays and objects
    document      the object that a key holds
    selectors     the segments of a path, such as `.name` or `[1:3]`
    paths         a compiled path, and how it finds its matches
    path_parser   the grammar of paths
    editing       builds a new document in which a path's matches are changed
    open_document sets many values one after the other, and builds the new document once
    cbor          reads documents from the RDB files of Redis 8.8 and later
    json_type     registers JSON as a data type
    size_limit    the maximum size of a document; `large_documents` reports oversized ones in an import
"""
