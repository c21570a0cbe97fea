// Package diskusage measures task directories.
//
// AllocatedBytes counts disk blocks for enforcing a disk limit. Summarize counts files and finds the
// newest change. Both bound their work, open only directories and follow no symbolic links.
package diskusage
