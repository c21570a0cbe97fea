package container

import (
	"context"
	"os"

	"llmos/agent/exec/docker"
	"llmos/proto/registryauth"
)

// RegistryAccess describes the rights of a task to images. See "Images" in agent/exec/DESIGN.md.
type RegistryAccess struct {
	Queue string `json:"queue"`
	// The task gets none of the node's logins, and no image of a registry that its queue cannot pull.
	IsRestricted bool `json:"restricted"`
	// The queue's logins. They reach the shim with the task's secrets.
	Logins registryauth.File `json:"-"`
}

// FindLogin returns the credentials for the registry of an image. If the node's logins cannot be read, FindLogin passes
// the reason to note.
func (a RegistryAccess) FindLogin(ctx context.Context, image string, note func(string)) registryauth.Login {
	registry := docker.RegistryHost(image)
	if login := a.Logins.Find(registry); login != (registryauth.Login{}) || a.IsRestricted {
		return login
	}
	login, err := docker.FindLogin(ctx, registry, docker.AuthFilePaths(os.Getenv, os.Geteuid()))
	if err != nil {
		note("pulling without registry credentials: " + err.Error())
	}
	return login
}
