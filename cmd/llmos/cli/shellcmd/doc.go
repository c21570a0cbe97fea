// Package shellcmd implements the commands that start an interactive job: shell, workspace and notebook.
package shellcmd
