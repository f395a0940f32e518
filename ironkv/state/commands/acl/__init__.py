"""Access control lists: the ACL commands, their rules, and the permission checks.

Read `rules`, `permissions`, `users` and `acl`, in that order. `features.acl` enforces the permissions for
connected clients.
"""
