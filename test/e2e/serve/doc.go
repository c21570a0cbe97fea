// Package serve tests services with real models and real processes on a local cluster. The tests
// use llmos only through the CLI, the gateways and the job files in deploy/jobs.
//
// `make test-all` runs the tests that use a simulated engine, some in a short variant.
// `make e2e-serve` installs the real engines and the clients, and runs all tests at full length.
package serve
