"""The Helm chart on a real Kubernetes, which runs on this machine without Docker: `tools/kubernetes-test`.

image        the container image, made from this checkout and its Python
machine      containerd, the control plane, a kubelet and DNS, inside private namespaces
api          access to that Kubernetes
steps        what an operator does there, under a writer
shards       the same with shards
first_month  a new user's mistakes, and the ways in which an application connects
"""
