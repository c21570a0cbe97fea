// Package images tests imported images against real programs: Docker, and NVIDIA's hook for the Container Device
// Interface (CDI). `make e2e-images` runs the tests.
//
// The tests skip themselves unless they run as root in the namespaces of test/isolate.
package images
