"""A node's part in continuous backup: it serves log entries to the uploader, and tracks the progress.

The *uploader* is the separate process that writes the Raft log to an *archive* in an object store.

Reading order
    part                  connects the following components to the node
    archives              the commands that the uploader sends
    marks                 how far each archive is uploaded, so that the node keeps the later entries
    evidence              a record of past uploads, which proves that an archive belongs to this cluster
    uploader_supervisor   runs the uploader as a child process of the leader
    metrics               the Prometheus metrics
"""
