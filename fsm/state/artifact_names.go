package state

// QueueOfArtifactName returns the innermost queue whose name is a directory of an artifact name, or ""
// if there is no such queue.
func QueueOfArtifactName(r QueueReader, name string) (queue string) {
	for i, c := range name {
		if c != '/' {
			continue
		}
		if r.Queue(name[:i]) == nil {
			break
		}
		queue = name[:i]
	}
	return queue
}

// AreQueuesRelated reports whether two queues are equal, or one is an ancestor of the other.
func AreQueuesRelated(a, b string) bool { return IsQueueWithin(a, b) || IsQueueWithin(b, a) }
