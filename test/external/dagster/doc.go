// Package dagster runs the flow of docs/jobs/orchestrators.md with real Dagster. `make e2e-dagster` installs
// Dagster and runs the test.
package dagster
