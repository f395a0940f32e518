"""Access control: users, their permissions, and protected mode.

Users are part of the replicated state. Every request of a client with restricted permissions is checked,
whether it runs alone, in a transaction or in a script.

Read the files in this order:

    authorization   logs clients in, and checks their requests
    commands        serves the ACL commands that only read, such as ACL LIST
    protected_mode  rejects remote clients while there is no password
    acl_file        parses the users in a node's settings
    first_users     replicates those users when a new cluster starts
    edited_users    adopts an edit of those users, and applies them after a restore
    saved_users     serves ACL SAVE, which writes the ACL file of every node
    stale_logins    closes connections that a lagging node has accepted with a revoked password
    stale_denials   keeps a lagging node from rejecting a new password or permission
"""
