"""JSON documents, and the paths that select values in them (DESIGN.md).

A document is immutable, canonical JSON text, and a write makes a new document. So a command costs the same
on every replica, and after a restart (DESIGN.md). Nothing here changes an object
that others can see, except for one assignment in `JsonDocument.text`. So a read or dry run may be aborted
anywhere, and a script's thread may read a document while the event loop does.

Reading order
    text          canonical text: what clients may send, and how it is stored
    effort        the meter that aborts a path which needs too much work or memory
    nodes         the values within a document, and changes of arrays and objects
    document      the value of a key
    selectors     what the parts of a path select
    paths         a compiled path, and its matches
    path_parser   the grammar of paths
    editing       changes at the matches of a path
    cbor          documents in the RDB files of Redis 8.8 and later
    json_type     the entry in the table of value types
    size_limit    the limit on a document; `large_documents` collects those above it in an import
"""
