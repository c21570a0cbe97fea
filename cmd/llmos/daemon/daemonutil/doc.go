// Package daemonutil supports the long-running llmos processes. It loads and saves the settings file of a server or an agent,
// tunes the garbage collector, reports readiness to systemd, and installs systemd units.
package daemonutil
