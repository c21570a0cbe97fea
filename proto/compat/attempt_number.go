package compat

import pb "llmos/proto/llmos/v1"

// An epoch identifies an attempt, and an attempt number counts the attempts of a job from 1. The
// two are equal until the cluster is recovered or restored, when epochs skip ahead. Text for people
// shows attempt numbers.

// firstSkippedEpoch is the lowest epoch of the second generation.
const firstSkippedEpoch = 2*numbersPerGeneration + 1

// attemptsInGeneration returns the number of attempts from the start of epoch's generation up to
// and including epoch.
func attemptsInGeneration(epoch uint64) uint64 {
	if epoch < firstSkippedEpoch {
		return epoch
	}
	return (epoch-1)%numbersPerGeneration + 1
}

// AttemptNumber returns the number of the job's attempt with the given epoch.
func AttemptNumber(job *pb.Job, epoch uint64) uint64 {
	number := attemptsInGeneration(epoch)
	for _, last := range job.GetEarlierEpochs() {
		if last < epoch {
			number += attemptsInGeneration(last)
		}
	}
	return number
}

// AttemptCount returns the number of attempts that the job has started.
func AttemptCount(job *pb.Job) uint64 { return AttemptNumber(job, job.GetEpoch()) }

// AttemptEpoch returns the epoch of the job's attempt n, where n is an attempt number or an epoch.
// It returns an epoch above the job's epoch if the attempt has not started.
func AttemptEpoch(job *pb.Job, n uint64) uint64 {
	if n == 0 || n >= firstSkippedEpoch {
		return n
	}
	last := job.GetEpoch()
	for _, earlier := range job.GetEarlierEpochs() {
		if n <= attemptsInGeneration(earlier) {
			last = earlier
			break
		}
		n -= attemptsInGeneration(earlier)
	}
	return last - attemptsInGeneration(last) + n
}
