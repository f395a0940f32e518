"""Audit log: records administrative commands and failed logins on the node to which the client is connected.

Records never contain stored values or passwords, and the log files have a fixed maximum size. Read `audit`
(what is recorded) first, then `audit_file` (how it is written).
"""
