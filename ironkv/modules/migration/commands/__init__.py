"""IRONKV FOLLOW and its effects (`follow`), with `source_commands` and `sealed_password`."""
