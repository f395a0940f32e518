apiVersion: v2
name: ironkv
description: A replicated, durable key-value store that any Redis client can use
type: application
version: 1.0.0-rc.2
appVersion: "1.0.0-rc.2"
kubeVersion: ">=1.25.0-0"
keywords: [redis, raft, database]
