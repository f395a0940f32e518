"""The program `ironkv`: one command line for everything that an operator does.

    __main__    the entry points
    parser      the table of subcommands, and the parser that is built from it
    arguments   argument types and options that several subcommands share
    failure     the one line and the exit status for an error
    advice      adds the connection options to the commands that a message recommends
    files       files to read and write, and `-` for standard input and output
    output      tables, JSON and progress bars
    serve       runs a node; `ironkv.__main__` does the work
    proxy       runs a proxy; `ironkv.proxy` does the work
    config      shows and converts settings
    completion  completion scripts for shells
    local/      `ironkv cluster`: nodes on this machine
    production/ `ironkv init` and `ironkv install`: nodes on machines with systemd
    online/     subcommands that talk to a running node
    offline/    subcommands that read or write data directories

A subcommand is listed in `parser.SUBCOMMANDS`. Its module has two functions: `add_arguments(parser)`, and
`run(options)`, which returns the exit status or raises an error. Only the chosen module is imported, so
`ironkv --help` is fast, and `ironkv cluster` needs nothing but the standard library.
"""
