package stateversion

// TemporaryOutputCheck rejects a job whose temporary output names an artifact of another queue. With
// earlier versions, such a job runs and then fails.
const TemporaryOutputCheck = 10
