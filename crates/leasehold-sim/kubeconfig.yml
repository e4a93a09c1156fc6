# Names the simulated API server. No request leaves the process.
current-context: simulated
contexts:
  - {name: simulated, context: {cluster: simulated}}
clusters:
  - {name: simulated, cluster: {server: "http://kubernetes.invalid"}}
