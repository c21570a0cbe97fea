package stateversion

// ReleaseAwaitsLogs rejects the release of a pool's ready node until the node has counted its logs.
const ReleaseAwaitsLogs = 10
