"""Settings of a node, and where they come from.

Every value is checked before a node uses it, and an error names the setting and its source. Read in this
order:

settings      types, limits and defaults
validation    one message for each invalid setting
parameters    the settings under the names of Redis
redis_conf    the syntax of redis.conf
directives    what each directive of Redis means here
command_line  the arguments of `ironkv serve`
sources       command line, environment and file, in their precedence
local_cluster what `ironkv cluster start` adds to them
"""
