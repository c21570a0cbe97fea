package stateversion

// SaveOrder is the state version from which the record of an upload identifies one of several saves
// with the same registration time.
const SaveOrder = 10
