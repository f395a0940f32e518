"""Access control: users, their permissions, and protected mode.

Every request of a restricted client passes its `Guard`, whether it runs alone, in a transaction or in a
script. Users are part of the replicated state.

Read `authorization`, then `commands`. `acl_file` and `first_users` take users from the settings.
`stale_logins` and `stale_denials` handle a node whose users are out of date.
"""
