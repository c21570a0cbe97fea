// Package jobspec parses job files into pb.JobSpec values, applies defaults and validates specs. It
// also parses or validates queue files, reservations and scheduler settings. It reports all errors
// at once, each with its field path and, for a file, its line number.
//
// The package reads no files and has no access to cluster state, so it does not check whether a
// queue exists or a job fits on a node. Clients call Parse before they submit a job. The server
// calls Validate on every submission.
//
// Package llmos/server/jobspec/fields describes every field. The manual's reference in
// docs/reference/job-file.md is generated from that package.
package jobspec
