package taskconventions

// PermissionManage in a job's "may" field lets the tasks submit jobs, and manage the owner's jobs in
// the same queue. The jobs that the tasks submit can have the permission too.
const PermissionManage = "manage"
