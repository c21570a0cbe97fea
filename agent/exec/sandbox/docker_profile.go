package sandbox

import _ "embed"

// DockerProfile is the seccomp profile for Docker containers, in JSON. The profile is Docker's
// default profile plus the calls in the [ranks] section of list.txt.
//
//go:embed docker_profile.json
var DockerProfile string
