"""Returned pops: the element of a blocking pop goes back to its key if it has not reached the client.

The process that has the client's connection decides that (`request_rules.pop_delivery`). It then asks the
leader again and again until one has answered. Asking twice does no harm, because each pop has a number, and
the cluster remembers which numbers have returned. Read:

    state.tables.popped_keys   what the replicas remember about pops, and when an element may still return
    put_back                   turns a pop's reply into the writes that undo the pop
    leader                     finds the reply of a proxy's or a follower's pop, and logs these writes
    pending                    asks the leader on behalf of this node's own clients
"""
