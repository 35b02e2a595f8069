//go:build linux

package doctor

import (
	"slices"
	"strings"

	"minato/internal/cluster/images"
	"minato/internal/sys/idmap"
)

const (
	addIDs = "on the host, run `sudo usermod --add-subuids FIRST-LAST --add-subgids FIRST-LAST $USER` with 65536 ids " +
		"that /etc/subuid and /etc/subgid lack, and then `podman system migrate` or `systemctl --user restart docker`"
	delegate = "on the host, run `printf '[Service]\\nDelegate=cpu memory pids\\n' | sudo install -Dm644 /dev/stdin " +
		"/etc/systemd/system/user@.service.d/minato.conf` and reboot"
	useSystemd = "the engine needs the user's systemd: on the host, run `sudo apt-get install dbus-user-session` and " +
		"`sudo loginctl enable-linger $USER`, log in without su, and create the container again"
	useVersion2 = "add systemd.unified_cgroup_hierarchy=1 to the command line of the host's kernel, and reboot"
)

func ids(s System, file string) idmap.Map {
	text, _ := s.ReadFile(file)
	return idmap.Parse(text)
}

func isRootless(s System) bool { return ids(s, idmap.UIDMapFile).IsPartial() }

// rootlessIDs checks that the host has given the user enough subordinate ids.
func rootlessIDs(s System) (Finding, error) {
	missing := min(ids(s, idmap.UIDMapFile).FirstMissing(), ids(s, idmap.GIDMapFile).FirstMissing())
	if missing <= images.PauseUID {
		return fail(addIDs, "rootless, with IDs up to %d; pods need IDs up to %d", missing-1, images.PauseUID)
	}
	return ok("rootless, with IDs up to %d", missing-1)
}

// rootlessCgroups checks that the host's systemd has delegated a cgroup of version 2, with the controllers of pods.
func rootlessCgroups(s System, controllers []string) (Finding, error) {
	if !s.IsOwnedByRoot("/sys/fs/cgroup/cgroup.subtree_control") {
		return fail(useSystemd, "this rootless container has no cgroup of its own")
	}
	missing := slices.DeleteFunc([]string{"cpu", "memory"}, func(c string) bool { return slices.Contains(controllers, c) })
	switch found := "this rootless container lacks the controllers for " + strings.Join(missing, " and "); {
	case slices.Contains(missing, "memory"):
		return fail(delegate+"; if the host lacks the one for memory too, "+enableMemory, "%s", found)
	case len(missing) > 0:
		return fail(delegate, "%s", found)
	}
	return ok("version 2, delegated with the controllers for CPU and memory")
}
