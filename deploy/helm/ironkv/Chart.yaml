apiVersion: v2
name: ironkv
description: A replicated, durable key-value store that any Redis client can use
type: application
version: 1.0.0-rc.1
appVersion: "1.0.0-rc.1"
kubeVersion: ">=1.25.0-0"
keywords: [redis, raft, database]
