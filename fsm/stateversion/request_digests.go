package stateversion

// RequestDigests adds SubmitJob.request_digests, by which a request with another spec can repeat an
// earlier request.
const RequestDigests = 10
