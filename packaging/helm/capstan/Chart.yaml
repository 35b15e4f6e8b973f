# On Kubernetes, something must form the cluster, replace empty servers, and empty pods before they are removed.
# The chart only tells autopilot the wanted shape, and no pod talks to the Kubernetes API. An operator would be a second
# controller beside the meta leader, for one platform.
#
# * There are no spare pods, which would never be ready. So a dead node's copies are missing until its pods run again.
# * The number of meta servers is fixed, because autopilot may remove other ones than the StatefulSet does.
# * A hook empties pods before they are removed. A preStop hook could neither tell a restart from a removal, nor refuse.
#   The hook names the pods that stay: in a rollback it cannot know today's pods, and an unscheduled pod has no node.
# * Readiness is /readyz: the server does its job and, for a data node, all slots are served. If it also demanded every
#   copy, no restarted pod would be ready while one Kubernetes node is dead.
#   Readiness waits for DNS, or a rolling update could make all meta servers' names stale, or promote an unreachable name.
# * All data pods are one StatefulSet. One for each shard would tie roles to pods, and need logic to remove replicas.
# * A tool that only renders the chart cannot see what is installed, and may apply it in any order. So the API server
#   refuses a new Secret or fewer pods. Argo CD's PreSync hook would serve one tool, and also run before the installation.
# * `helm upgrade --reuse-values` ignores this chart's defaults, so a value that came after 0.4.0 may be absent.
apiVersion: v2
name: capstan
description: A Redis-Cluster-compatible store that heals and scales without an operator
type: application
version: 0.7.0
appVersion: 0.7.0
# The meta servers take their ids from the label apps.kubernetes.io/pod-index.
kubeVersion: ">=1.28.0-0"
keywords: [redis, valkey, cluster, database]
