// Package childproc starts child processes that must not outlive this process.
//
// Linux sends a child its parent-death signal when the thread that forked the child exits, even if
// the parent process keeps running. The Go runtime ends a thread when a goroutine exits while it is
// locked to that thread, and any goroutine may have forked there earlier. This package therefore
// forks every child from one thread that never exits.
package childproc
