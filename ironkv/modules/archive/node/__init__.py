"""The archive in a node. The node only hands out entries and remembers how far they are uploaded.

Reading order
    part                  builds the features, and starts and stops the uploader
    archives              the commands of an uploader
    marks                 how far each archive has got, so that the journal keeps the rest
    evidence              the proof that an archive holds this log
    uploader_supervisor   runs the uploader as a child process of the leader
    metrics               for the HTTP port
"""
