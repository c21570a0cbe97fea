package stateversion

// Volumes adds volumes, and reserves the names of their artifacts.
const Volumes = 10
