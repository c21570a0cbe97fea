// Package laptop tests job submission from a machine that shares no files with the nodes.
package laptop
