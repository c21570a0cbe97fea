package stateversion

// ArrayOutputs is the state version from which the versions of an array's indices form one input.
const ArrayOutputs = 10
