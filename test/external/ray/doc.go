// Package ray tests jobs with framework: ray against real Ray. `make e2e-ray` installs Ray and runs
// the tests.
//
// Ray's head contacts cloud metadata addresses when it starts. Every test therefore skips itself
// unless its network namespace has only a loopback interface, as under test/isolate.
package ray
