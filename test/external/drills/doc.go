// Package drills tests recovery from spot preemptions, and recovery procedures against real outside
// programs: an S3 server, PyTorch and Prometheus.
// `make e2e-drills` installs the programs and runs the tests.
package drills
