// Package frameworks tests the example jobs in deploy/jobs that use PyTorch, TensorFlow, JAX and
// MPI. The tests run the real frameworks on a local cluster. Run them with `make e2e-frameworks`.
// They are skipped unless `make frameworks` has installed the frameworks.
package frameworks
