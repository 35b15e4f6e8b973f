apiVersion: v2
name: capstan
description: A Redis-Cluster-compatible store that heals and scales without an operator
type: application
version: 0.4.0
appVersion: 0.4.0
# The meta servers take their ids from the label apps.kubernetes.io/pod-index.
kubeVersion: ">=1.28.0-0"
keywords: [redis, valkey, cluster, database]
