package stateversion

// NetworkGroups adds Node.network_group, which allows gangs on outbound-only nodes that reach each other.
const NetworkGroups = 10
