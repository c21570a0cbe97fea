// Package inotify reads file system events from Linux's inotify. The package is empty on other systems.
package inotify
