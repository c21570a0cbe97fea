// Package submit prepares and sends the jobs of a command line. It uploads a job's code, finds or
// builds the job's environment, and builds the spec that reruns a job. It submits several jobs in
// dependency order with as few requests as possible.
package submit
