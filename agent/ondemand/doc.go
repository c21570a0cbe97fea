// Package ondemand makes restored checkpoint files appear in a task's directories before the node has
// their data.
//
// A read-only FUSE file system lists the files. An overlay combines that file system with each
// directory, so the task sees regular files that it can map, rename, overwrite and delete. New files go
// straight to the disk.
//
// The FUSE server is a process of its own, which outlives the agent. The server has no credentials and
// no network code. It requests each read from the agent through a socket, and waits if the agent is
// restarting. The state directory and the socket protocol are therefore shared between releases.
//
// See "On-demand files" in agent/content/DESIGN.md.
package ondemand
