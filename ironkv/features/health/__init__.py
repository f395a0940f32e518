"""Health: the facts from which `ironkv.admin.diagnosis` judges a cluster. Nothing is judged here.

recent               what has happened on this node in the last ten minutes, and its CPU use
warm_up              the work that follows this node's start
connection_failures  why this node's lookups and connections have failed
last_backup          when the last backup of the cluster was taken
proxies              what the proxies have reported
exchange             asks all nodes of all shards for their facts
"""
