// Package jobsubmit turns flags and job files into a submission, for the commands that start a job or a service.
package jobsubmit
