"""Hooks: the places at which an optional module, such as JSON, extends the core.

Every package may import this one. It imports nothing of a module but the declaration, until a layer of the
core asks for the code of its own hooks. Read the files in this order:

    module     the class `Module`, in which a module declares its commands, data types and other additions
    registry   the functions by which the core loads these declarations
"""
