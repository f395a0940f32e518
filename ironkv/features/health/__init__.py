"""Health: the facts from which `ironkv.admin.diagnosis` judges a cluster. Nothing is judged here.

recent     what has happened on this node in the last ten minutes
warm_up    the work that follows this node's start
proxies    what the proxies have reported
exchange   asks all nodes of all shards for their facts
"""
