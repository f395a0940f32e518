"""Hooks: the places at which an optional module, such as JSON, extends the core.

Every package may import this one, which imports only each module's `__init__.py`. The code of a hook is
imported when the core asks for that hook. Read the files in this order:

    module     the class `Module`, in which a module declares its commands, data types and other additions
    registry   the functions by which the core loads these declarations
"""
