apiVersion: v2
name: pontoon
description: A replicated key-value store with an HTTP API and etcd's API
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.31.0-0"
annotations: {licenses: Apache-2.0}
