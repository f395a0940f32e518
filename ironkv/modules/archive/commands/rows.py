"""Declarations of the commands that `modules.archive.node.archives` serves."""

from ironkv.state.commands.local import declare

declare("IRONKV|ENTRIES", 3, "admin noscript no_multi +needs_slots +for_uploader")
declare("IRONKV|ARCHIVED", -3, "admin noscript no_multi +for_uploader")
declare("IRONKV|FORGET-ARCHIVE", 3, "admin noscript no_multi +audited +audits_arguments")
