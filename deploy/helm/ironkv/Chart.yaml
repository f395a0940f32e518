apiVersion: v2
name: ironkv
description: A replicated, durable key-value store that any Redis client can use
type: application
version: 1.0.0-rc.3
appVersion: "1.0.0-rc.3"
kubeVersion: ">=1.25.0-0"
keywords: [redis, raft, database]
