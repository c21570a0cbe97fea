// Package clustercmd implements the commands that administer nodes, queues, pools and servers.
package clustercmd
