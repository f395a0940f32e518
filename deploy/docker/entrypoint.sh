#!/bin/sh
# Starts a node. It accepts the commands that start Redis's image, such as `redis-server --requirepass secret`.
if [ "$1" = redis-server ]; then
    shift
    # Without a settings file, Redis's image accepts clients from outside the container.
    case ${1:---} in --*) set -- /etc/ironkv/single.toml "$@" ;; esac
fi
exec ironkv-server "$@"
