# For kubebed, which has few processors, and no kube-proxy to give a Service an address.
writeSafety: strict
resources:
  requests: {cpu: 50m, memory: 128Mi}
meta:
  resources:
    requests: {cpu: 50m, memory: 128Mi}
service:
  clusterIP: None
