"""`ironkv init` and `ironkv install`: set up a cluster on Linux machines with systemd.

`init` runs on the operator's computer. It keeps a private folder with the certificate authority, the secrets
and the settings, and writes a *bundle* for each machine: a tar file with only what that machine needs. All
machines that run only the application share one bundle, which has no secret and sets up a proxy. The
operator copies each bundle to its machine, where `install` turns it into files in /etc/ironkv and starts the
services. Every later change, such as a new setting, a new machine or new certificates, takes the same way.
design/versions-and-setup.md gives the reasons, and docs/production.md lists the files.

    inventory   the list of machines, and the files from which the tools take their connection
    node_file   the settings of a node
    authority   the certificate authority; the only file that imports `cryptography`
    bundle      the format of a bundle
    init        the first command
    credentials the archive's credentials, for `init`
    passwords   edited passwords, for `init` and the doctor
    rebuild     a lost folder, for `init`
    install     the second command
"""
