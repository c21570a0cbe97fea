package cgroup

import (
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Succeed makes the group called name beside this one, whose processes are gone, and deletes this one. It is made first, so the
// groups above stay as Make has set them. Where that fails, or somebody has taken a controller from them since, as systemd may
// at a reload, it is made as the first one was.
func (g *Group) Succeed(name string) *Group {
	next, whole := &Group{name: name, h: g.h, V1: map[string]string{}}, len(g.dirs()) > 0
	beside := func(old string) string {
		dir := filepath.Join(filepath.Dir(old), filepath.Base(name))
		whole = whole && unix.Mkdir(dir, 0o755) == nil
		return dir
	}
	if g.Dir != "" {
		next.Dir = beside(g.Dir)
	}
	for c, dir := range g.V1 {
		next.V1[c] = beside(dir)
	}
	for _, dir := range g.dirs() {
		removeEmpty(dir)
	}
	if !whole || len(next.unheld()) > 0 {
		return Make(g.h, name)
	}
	return next
}
