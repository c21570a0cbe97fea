// Package servecmd implements the commands for services: serve, scale, rollback, batch and key.
package servecmd
