package jobhistory

import "time"

// Cluster runs the job of one history. It has more nodes than ranks, and more nodes than copies. A method
// that fails ends the run, as testing.T.Fatal does.
type Cluster interface {
	// Start submits the job with enough retries, and waits until all ranks run.
	Start(job Job)
	// Do makes a rank perform an operation, and waits for it.
	Do(rank int, op Op)
	// View makes a rank read its working directory.
	View(rank int) View
	// Delay lets the agents scan while a rank is late. A real cluster may wait for less time.
	Delay(d time.Duration)
	// Eventually lets the job train until check returns nil, and returns the last error after a timeout.
	Eventually(check func() error) error
	// WaitForCopies waits until the newest usable step would survive the loss of any host.
	WaitForCopies()

	// CrashAgent kills the agent of a rank and starts it again. The task keeps running.
	CrashAgent(rank int)
	// CrashServers kills the servers and restarts the agent of a rank. The rank begins to read its working
	// directory, and the servers then return.
	CrashServers(rank int) View

	// Exit makes a rank exit with code 0, and waits until the servers have recorded the end of its task.
	Exit(rank int)
	// Crash makes a rank exit with code 1. The other ranks stop at SIGTERM, with code 143. Crash waits until
	// all ranks of the next attempt run, and so do CrashHost, Drain and Continue.
	Crash(rank int)
	// CrashHost kills all processes on a rank's host, which loses its mounts and its memory, and returns.
	CrashHost(rank int)
	// Drain moves the job off a rank's node, and then undoes the drain. At SIGTERM, each rank performs its
	// operations in atSignal, and exits with code 0.
	Drain(rank int, atSignal map[int][]Op)
	// Stop stops the running ranks as Drain does, and waits until the job has ended.
	Stop(atSignal map[int][]Op)
	// Continue starts a new job from the stopped one, as "llmos run --continue" does.
	Continue()
	// WaitForSuccess waits until the job has succeeded, after all ranks have exited.
	WaitForSuccess()

	// Tree returns the result of "llmos checkpoints pull --tree", with paths that start with CheckpointDir.
	// The result is empty if the job has no usable step.
	Tree() (Files, error)
	// Pull returns the result of "llmos pull" for a rank. The result is empty if the rank wrote no files.
	Pull(rank int) (Files, error)
}
