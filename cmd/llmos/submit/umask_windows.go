package submit

import "llmos/proto/taskconventions"

// processUmask is the default, because Windows has no umask.
const processUmask = taskconventions.DefaultUmask
