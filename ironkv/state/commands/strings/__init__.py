"""String commands, with bitmaps and HyperLogLog.

Read `strings` first. Each other module adds one family of commands, or its arithmetic.
"""
