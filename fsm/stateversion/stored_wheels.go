package stateversion

// StoredWheels lets an environment build publish its wheels as a second output. Such a build sends no
// notifications, like a build with one output.
const StoredWheels = 10
