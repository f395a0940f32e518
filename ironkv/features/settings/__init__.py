"""The settings that belong to the cluster, such as `maxmemory`.

They are replicated, and the last change wins. A change is a CONFIG SET (`management.config`), or an edit of
the files that a majority of the voters has. The users of the files are adopted with the same `ballot` and
`last_adopted` (`acl.edited_users`).

Read the files in this order:

    in_effect        gives this node the cluster's values, except for those of its override
    ballot           brings what each node has in its files to the leader
    edit_rules       works out what an edit, an upgrade or a restore does to the cluster's settings
    edited_settings  adopts an edit of the files, and applies them after a restore
    last_adopted     tells an edit of this node's files from files that have missed an edit
"""
