package stateversion

// FewerReplicas adds ServiceStatus.allow_fewer_replicas. Without that field, a rollout keeps the
// ready replicas that it cannot replace.
const FewerReplicas = 10
