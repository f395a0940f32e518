apiVersion: v2
name: ironkv
description: A replicated, durable key-value store that any Redis client can use
type: application
version: 0.10.0
appVersion: "0.10.0"
kubeVersion: ">=1.25.0-0"
keywords: [redis, raft, database]
