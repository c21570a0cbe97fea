package taskconventions

// WheelsDir is the path of the input in which an environment build receives the wheels of earlier builds.
// It is also the path of the output in which the build passes on its wheels.
const WheelsDir = ".llmos-wheels"
