"""Audit log: records administrative commands and failed logins, on the node that the client used.

A record holds no values and no passwords, and the files have a fixed maximum size. Read `audit` (what is
recorded) first, then `audit_file` (how it is written).
"""
