"""ACL commands, users and permissions.

Read `rules`, then `permissions`, `users` and `acl`. `features.acl` applies them to clients.
"""
